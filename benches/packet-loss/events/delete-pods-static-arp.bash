# The same as delete-pods, with static ARP entries.

use_static_arp
source "$REPO/benches/packet-loss/events/delete-pods.bash"
