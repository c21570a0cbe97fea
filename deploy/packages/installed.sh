#!/bin/sh
# The package manager runs this script after an installation or an upgrade. The script does not start
# or restart llmos, because an administrator must restart the servers and agents one at a time. See
# docs/admin/upgrade.md.
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
