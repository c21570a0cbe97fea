#!/bin/sh
# After an installation or an upgrade. Nothing is started or stopped: servers and agents are restarted one after the
# other, by whoever runs the cluster (docs/admin/recovery.md).
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
