# Restarts a daemon with the new binary. Arguments: SECONDS SUM KIND WAIT.
lock "$1"
activate "$2"
if [ "$4" = false ]; then
  systemctl restart --no-block "llmos-$3.service"
elif ! timeout "$1" systemctl restart "llmos-$3.service" 2>/dev/null; then
  fail "the $3 did not start; its log ends with:
$(journalctl --unit "llmos-$3.service" --lines 8 --output cat --no-pager)"
fi
