# shellcheck shell=bash
# An image that cannot be pulled is rolled out, and put back after $BAD_IMAGE_S seconds.
bad_image() {
  roll_out_for "${BAD_IMAGE_S:-45}" localhost/no-such-image:lab
  change_image "$LAB_IMAGE"
  works_again
}
measure bad_image
