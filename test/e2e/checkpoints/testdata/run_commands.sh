# Runs the commands that the test writes to this task's pipe in CONTROL_DIR.

# run SCRIPT runs a script, and stores its output and then its exit code next to the script.
run() {
  sh -e "$1" >"$1.output" 2>&1
  echo $? >"$1.tmp"
  mv "$1.tmp" "$1.code"
}

pipe=$CONTROL_DIR/$LLMOS_TASK_ID
mkfifo "$pipe"
exec 3<>"$pipe"
while read -r command <&3; do
  eval "$command"
done
