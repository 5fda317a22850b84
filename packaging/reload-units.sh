#!/bin/sh
# Runs after the package is installed, upgraded or removed. It never starts, stops
# or restarts a node: the operator upgrades a cluster one node at a time.
set -e

if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi
for file in /usr/local/bin/holdfast /etc/systemd/system/holdfast-node@.service; do
  if [ -e /usr/bin/holdfast ] && [ -f "$file" ]; then
    echo "holdfast: $file takes precedence over this package's copy." >&2
  fi
done
