# Rolls out an image that cannot be pulled, and reverts it after $BAD_IMAGE_S seconds.

roll_out_and_revert() {
  roll_out_broken_image "${BAD_IMAGE_S:-45}" localhost/no-such-image:lab
  restore_daemon_image
  wait_for_recovery
}

measure roll_out_and_revert
