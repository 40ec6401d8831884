# Functions that build images without a registry.

# shellcheck source=settings.bash
source "$(dirname "${BASH_SOURCE[0]}")/settings.bash"

images=$LAB_CACHE/images

# Locks the image store until the caller exits, and makes buildah use it.
open_image_store() {
  mkdir -p "$images"
  exec 9>"$images/lock"
  flock 9
  export CONTAINERS_STORAGE_CONF=$images/storage.conf
  printf '[storage]\ndriver = "vfs"\ngraphroot = "%s"\nrunroot = "%s"\n' \
    "$images/store" "$images/run" >"$CONTAINERS_STORAGE_CONF"
  export BUILDAH_ISOLATION=chroot
}

has_image() { buildah inspect --type image "$1" >/dev/null 2>&1; }

# image_from_file IMAGE SOURCE DESTINATION [ENTRYPOINT]: creates a single-layer image from a file
# or a tar archive.
image_from_file() {
  local container
  container=$(buildah from scratch)
  buildah add -q "$container" "$2" "$3" >/dev/null
  if [ -n "${4-}" ]; then
    buildah config --entrypoint "[\"$4\"]" "$container"
  fi
  buildah commit -q "$container" "$1" >/dev/null
  buildah rm "$container" >/dev/null
}

# base_image SUITE: prints the name of a minimal Debian image, and bootstraps it if it is missing.
base_image() (
  set -e
  image=localhost/debian:$1-slim
  if ! has_image "$image"; then
    echo "Bootstrapping the base image $image" >&2
    lab_bootstrap --variant=minbase "$1" "$images/base.tar"
    image_from_file "$image" "$images/base.tar" /
    rm "$images/base.tar"
  fi
  echo "$image"
)
