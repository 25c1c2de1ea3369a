# shellcheck shell=sh
# Stops a build that Mix has abandoned, and removes its log, the file in $1.
#
# The VM starts each port in its own session, so Cargo sees neither Ctrl-C nor the VM's exit. The
# first line of input is Cargo's pid, which is also its process group. The line "done" means that
# Cargo has exited. If the input closes without it, Mix has exited or wants Cargo to stop.
exec >/dev/null 2>&1
trap 'rm -f "$1"' EXIT
read -r group && [ "$group" != "done" ] || exit
read -r _ && exit
kill -s TERM -- "-$group" && sleep 2 && kill -s KILL -- "-$group"
