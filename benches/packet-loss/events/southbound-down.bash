# Freezes the Southbound database for $SOUTHBOUND_OUTAGE_S seconds.

measure freeze_southbound
