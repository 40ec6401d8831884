# shellcheck shell=bash
# The Southbound answers nobody for $SOUTHBOUND_AWAY_S seconds.
measure southbound_away
