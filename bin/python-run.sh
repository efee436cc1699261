# shellcheck shell=sh
# Runs ledgermq's Python programs for the scripts in bin/, which source this file and set `bin`, the
# folder of these scripts.
#
# Environment variables:
#   ROCKETMQ_HOME      the checkout to run, default the folder above bin/
#   JAVA_OPT           -Duser.home=FOLDER: the parent of store/, logs/ and namesrv/, default ~
#                      -Drocketmq.namesrv.addr=LIST: the name servers
#   ROCKETMQ_LOG_HOME  the log folder

above=$(CDPATH='' cd -- "$bin/.." && pwd) || exit 1
root=${ROCKETMQ_HOME:-$above}
if [ ! -f "$root/ledgermq/__init__.py" ]; then
    # On machines with Java's RocketMQ, /etc/profile often sets ROCKETMQ_HOME to its folder.
    printf 'ROCKETMQ_HOME=%s is not a ledgermq folder; using %s.\n' "$root" "$above" >&2
    root=$above
fi
# The programs name these scripts in their messages.
export ROCKETMQ_HOME="$root" LEDGERMQ_CHECKOUT="$root"

. "$bin/python-env.sh"

# read_log_home LOGBACK_FILE: applies the log folder of the logback file, which some guides edit.
read_log_home() {
    # shellcheck disable=SC2016  # the file contains ${user.home} literally
    log_home=$(sed -n 's/.*name="LOG_HOME" value="\([^"$]*\)".*/\1/p' "$1" 2>/dev/null)
    if [ -n "$log_home" ]; then export ROCKETMQ_LOG_HOME="${ROCKETMQ_LOG_HOME:-$log_home}"; fi
}

# run_module NAME ARGUMENT...: installs changed sources, then replaces this shell by the Python
# program, which keeps the pid. -P prevents the import of a user's file in the current folder that
# has the name of a module.
run_module() {
    ensure_venv
    exec "$python" -P -m "$@"
}

# run_installed NAME ARGUMENT...: the same for a program that starts nothing; it does not wait for
# the installation of changed sources.
run_installed() {
    has_package || ensure_venv
    exec "$python" -P -m "$@"
}
