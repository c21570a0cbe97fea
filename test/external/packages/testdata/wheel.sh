# The example job charlm, from the wheel, which is installed once more meanwhile.
. testdata/room.sh
install() {
  inside sh -c 'PYTHONPATH=$(echo /usr/share/python-wheels/pip-*.whl) python3 -m pip install --no-index --force-reinstall --break-system-packages --root-user-action ignore "$0"' "/tmp/$1"
}
install "$2"
inside python3 -c 'import llmos; print("the SDK is", llmos.__file__)'

inside llmos dev >"$root/tmp/dev.log" 2>&1 &
await inside llmos status
begin_long
install "$2"
train /usr/local/lib/llmos/deploy/jobs
finish_long
grep "no Landlock" "$root/root/.local/share/llmos/dev/llmos.log" # it says what does not hold on such a kernel
echo all done
