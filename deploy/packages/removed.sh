#!/bin/sh
# Before a removal. dpkg says "remove" and RPM "0" then; at an upgrade nothing is stopped. Tasks outlive the agent.
case $1 in
remove | 0)
  if [ -d /run/systemd/system ]; then
    systemctl stop llmos-agent-leave llmos-agent llmos-server || true
    systemctl disable llmos-agent llmos-server || true
  fi
  ;;
esac
