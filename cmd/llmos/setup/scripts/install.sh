# Installs a daemon's unit, and prints the daemon's member ID. The input is the join token.
# Arguments: SECONDS SUM KIND NEEDS_AGENT TASK_USER FLAG...
seconds=$1 sum=$2 kind=$3 needs_agent=$4 user=$5
shift 5
read -r token || exit
lock "$seconds"
replaced=$(checksum "/proc/$(unit_property "$kind" MainPID)/exe")
activate "$sum"
mkdir -p "${unfinished%/*}" || exit
[ "$needs_agent" = false ] || : >"$unfinished-agent"
: >"$unfinished-$kind"
if [ -n "$user" ] && ! id -u -- "$user" >/dev/null 2>&1; then
  useradd --create-home -- "$user" || exit
fi
# A variable collects the output, so that a lost connection does not stop the installation midway.
output=$(LLMOS_TOKEN=$token timeout -k 10 "$seconds" "$llmos" service install "$kind" "$@" 2>&1 </dev/null)
case $? in
0) ;;
124 | 137) fail "$output
the $kind did not start within $seconds seconds" ;;
*) fail "$output" ;;
esac
# An earlier, unfinished run can have started the daemon with another binary.
if [ -n "$replaced" ] && [ "$replaced" != "$sum" ]; then
  timeout "$seconds" systemctl restart "llmos-$kind.service" || exit
fi
echo "member=$(identity "$kind" member_id)"
