#!/bin/sh
# Runs a complete deployment on this machine: a name server and one broker, two brokers, or groups
# of three that elect their leader. See `./fast-try.sh help`.
#
# Installs ledgermq into a virtual environment and calls its command `ledgermq`.

bin=$(dirname "$(readlink -f -- "$0")")/bin
# The environment of the last start, until the next stop. The folder is that of default_folder in
# ledgermq/local/cluster/settings.py.
folder=~/rmqstore
run=${STORE_ROOT:-$folder}/run last_venv=${STORE_ROOT:-$folder}/run/venv
if [ -n "$(find "$run" "$run/." -prune ! -user 0 ! -user "$(id -u)" 2>/dev/null)" ]; then
    echo "$run belongs to another user, whose programs this command would run." >&2
    echo "Run it as that user, or choose another folder with STORE_ROOT." >&2
    exit 1
fi
if [ -z "${LEDGERMQ_VENV:-}" ] && [ -f "$last_venv" ]; then LEDGERMQ_VENV=$(cat "$last_venv"); fi
unset ROCKETMQ_HOME
. "$bin/python-run.sh"

# The first network fault builds toxiproxy-server there, unless it is on the PATH.
export LEDGERMQ_TOXIPROXY_FOLDER="$venv/toxiproxy"

# The dashboard has packages of its own.
case " $* " in
*" dashboard "* | *" --dashboard "*)
    "$python" -c 'import aiohttp, jinja2' 2>/dev/null || ensure_venv dashboard
    ;;
esac

case ${1:-help} in
help | -h | --help) sed 's/PROGRAM/fast-try.sh/' "$root/ledgermq/local/usage.txt" ;;
start | restart | partition | latency | demo | chaos) run_module ledgermq "$@" ;;
*) run_installed ledgermq "$@" ;;
esac
