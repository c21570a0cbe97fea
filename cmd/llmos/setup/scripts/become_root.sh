# Runs the next script as root. Arguments: the command that reads a script, and the output marker.
# The first line of the input is the sudo password, which can be empty.
IFS= read -r password
printf %s "$2"
printf %s "$2" >&2
if [ "$(id -u)" = 0 ]; then
  sh -c "$1"
elif ! command -v sudo >/dev/null; then
  exit 90
elif reason=$(sudo -k -n sh -c : 2>&1 </dev/null); then
  sudo -n sh -c "$1"
# Test the password separately. After a wrong password, sudo would read the script as more attempts.
elif [ -n "$password" ] && reason=$(printf '%s\n' "$password" | sudo -k -S -p '' sh -c : 2>&1); then
  { printf '%s\n' "$password"; cat; } | sudo -k -S -p '' sh -c "$1"
else
  printf '%s\n' "$reason" >&2
  exit 91
fi
code=$?
printf %s "$2"
exit $code
