#!/bin/sh
# The package manager runs this script before a removal or an upgrade. The script stops llmos only for
# a removal, for which dpkg passes "remove" and RPM passes "0". Running tasks continue after the agent
# stops.
case $1 in
remove | 0)
  if [ -d /run/systemd/system ]; then
    systemctl stop llmos-agent-leave llmos-agent llmos-server || true
    systemctl disable llmos-agent llmos-server || true
  fi
  ;;
esac
