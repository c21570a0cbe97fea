# Prints the facts of this host as KEY=VALUE lines, and changes nothing. Argument: SECONDS.
[ ! -e "$lock_file" ] || lock "$1"
echo "os=$(uname -s)"
echo "arch=$(uname -m)"
# Cloned images can share a machine ID, and containers can share a boot ID.
echo "machine=$(cat /etc/machine-id /proc/sys/kernel/random/boot_id 2>/dev/null | tr -d '\n') $(uname -n)"
[ ! -d /run/systemd/system ] || echo systemd=yes
missing=
for program in flock ip sha256sum ss timeout useradd; do
  command -v $program >/dev/null || missing="$missing $program"
done
echo "missing=$missing"
echo "addrs=$(ip -o addr show up scope global | grep -v ' temporary ' | while read -r _ nic _ addr _; do printf '%s ' "$nic,$addr"; done)"
echo "default_nic=$(ip route show default | sed -n 's/.* dev \([^ ]*\).*/\1/p' | head -n 1)"
echo "binary=$llmos"
echo "binary_sum=$(checksum "$llmos")"
echo "version=$("$llmos" version -o json 2>/dev/null | json_string version)"
for daemon in server:7300 agent:7301; do
  kind=${daemon%:*}
  ! systemctl is-enabled --quiet "llmos-$kind.service" 2>/dev/null || echo "${kind}_enabled=yes"
  [ ! -e "$unfinished-$kind" ] || echo "${kind}_unfinished=yes"
  echo "${kind}_running=$(checksum "/proc/$(unit_property "$kind" MainPID)/exe")"
  echo "${kind}_binary=$(unit_binary "$kind")"
  echo "${kind}_port=$(ss -lntu "sport = :${daemon#*:}" | sed -n 2p)"
  echo "${kind}_cluster=$(identity "$kind" cluster_id)"
  echo "${kind}_member=$(identity "$kind" member_id)"
done
echo "time=$(date +%s)"
