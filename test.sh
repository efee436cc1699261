#!/bin/sh
# Installs what the tests need and runs them. `./test.sh help` lists the commands.

root=$(CDPATH='' cd -- "$(dirname "$0")" && pwd) || exit 1
. "$root/bin/python-env.sh"

# ./test.sh runs the quick tests of these folders, ./test.sh check those of all others.
# The client's unit tests wait for real timeouts; those of the twins and of the protocol generate
# their inputs. Together they take longer than all others. The releases' stores wait for elections.
FIRST=$(cd "$root" && printf '%s\n' tests/unit/[a-z]* tests/scenario tests/golden/test_*.py |
    grep -Evx 'tests/unit/(client|compiled|remoting)|tests/golden/test_releases.py')
QUICK="not slow and not chaos and not interop and not thorough"
FEW_EXAMPLES=--hypothesis-profile=quick
DRILL=tests/chaos/test_drill.py::test_killed_leader
# The files with the smoke mark; the others take long to import.
SMOKE="tests/interop/test_java_failover.py tests/interop/test_proxy.py tests/drill/test_dashboard.py
  tests/drill/test_raft_page.py tests/drill/test_raft_outages.py
  tests/integration/outbox/test_programs.py tests/integration/outbox/test_sender.py
  tests/integration/outbox/test_writer.py"
# The quick tests would import the tests with processes, only to leave them out.
WITHOUT_PROCESSES="--ignore tests/chaos --ignore tests/drill --ignore tests/interop"

usage() {
    cat <<END
usage: test.sh [COMMAND]

Continuous integration:
  first             the default: unit tests, scenarios, golden files and a killed leader
  check             lint, types, import rules, the other quick tests, 20 seeds of the simulation
  smoke             a Java client, a gRPC client, the dashboard, the outbox on PostgreSQL, a chaos run

Jobs, which take --list and --help:
  release           the core and the most urgent other jobs on one commit, in 60 minutes
  soak              the jobs outside the core, the oldest result first, for --minutes N
  all               all jobs, or those of the areas that you name

Single tests and programs:
  pytest            the quick tests of all folders, with your arguments for pytest
  run MODULE        a program of the tests, such as tests.stories or bench; each has --help

Maintenance:
  format            format the sources
  site              write the reference pages, and build the manual into build/site
  lock              pin the test tools in tests/constraints*.txt; --upgrade: to the newest
  help              this text; docs/internals/testing.md says more

A test that lacks a tool is skipped. With CI=true it fails, and root installs the missing tools of
smoke. PYTHON and LEDGERMQ_VENV: see ./fast-try.sh help.
END
}

# part TITLE COMMAND...: announce it and run it; a failure ends the run. Parts do not nest.
part() {
    printf '\n== %s\n' "$1"
    title=$1
    part_began_s=$(date +%s)
    shift
    "$@" || finish "FAILED: $title, after"
    times=${times:-}$(printf '\n%6d s  %s' "$(($(date +%s) - part_began_s))" "$title")
}

# finish WORDS: the summary, in one last line.
finish() {
    code=0
    case $1 in FAILED*) code=1 ;; esac
    [ -z "${times:-}" ] || printf '\n== Times%s\n\n' "$times"
    say "$1 $(($(date +%s) - began_s)) s${left_out:+; missing: $left_out}"
    exit "$code"
}

# Not the commands in the environment's bin/: these name its old folder after the checkout moved.
tool() {
    "$python" -P -m "$@"
}

# Programs below tests/; they need the checkout on the import path, so no -P.
ours() {
    "$python" -m "$@"
}

# in_memory COMMAND...: its temporary files are in memory, if there is room. Tests without processes of
# their own prove nothing by a real fsync, and wait three quarters of their time for it.
in_memory() (
    free_kb=$(df -Pk /dev/shm 2>/dev/null | awk 'NR == 2 { print $4 }')
    if [ "${free_kb:-0}" -gt 2000000 ] && TMPDIR=$(mktemp -d /dev/shm/ledgermq-tests.XXXXXX); then
        export TMPDIR
        trap 'rm -rf "$TMPDIR"' EXIT
        trap 'exit 130' INT
        trap 'exit 143' TERM HUP
    fi
    "$@"
)

# quick_tests ARGUMENT...: there are more workers than cores, because many tests wait.
quick_tests() {
    marks=$QUICK
    if [ "${LEDGERMQ_PURE:-0}" != 0 ] || ! [ -e "$(echo ledgermq/compiled/_interface.*.so)" ]; then
        marks="$marks and not compiled"
    fi
    # shellcheck disable=SC2086  # a list of arguments
    in_memory tool pytest -q -n 4 --dist loadfile --timeout 300 $WITHOUT_PROCESSES -m "$marks" "$@"
}

# --- tools ----------------------------------------------------------------------------------------

# need WHAT PACKAGES TEST...: true when TEST succeeds. With CI=true, root installs the packages first.
need() {
    what=$1 packages=$2
    shift 2
    if "$@"; then return; fi
    if [ "${CI:-}" = true ] && [ "$(id -u)" = 0 ]; then
        # shellcheck disable=SC2086  # a list of packages
        apt-get update -qq &&
            DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $packages >/dev/null
        if "$@"; then return; fi
    fi
    [ "${CI:-}" != true ] || finish "FAILED: CI=true needs $what ($packages); after"
    left_out="${left_out:+$left_out, }$what"
    return 1
}

has() {
    for program in "$@"; do command -v "$program" >/dev/null 2>&1 || return; done
}

# Whether Go is new enough for the programs of the tests, or can download a toolchain that is.
has_go() {
    (cd tests/interop/go_grpc && go list -m) >/dev/null 2>&1
}

# Debian keeps the server's programs off the PATH.
has_postgres() {
    has pg_ctl || ls /usr/lib/postgresql/*/bin/pg_ctl >/dev/null 2>&1
}

need_compiler() {
    need "a C compiler" "gcc libc6-dev python3-dev zlib1g-dev" has_compiler
}

# The tests import the checkout, so they need the compiled modules beside their sources. The
# installation has built them from the same sources, unless it is a pure one or its build failed.
# Modules that are current stay in place, because other jobs may be using them.
place_compiled() {
    if has_compiled_functions; then
        set -- "$venv"/lib/python*/site-packages/ledgermq/compiled/*.so
        [ "$(cat "$@" | cksum)" != "$(cat ledgermq/compiled/*.so 2>/dev/null | cksum)" ] || return 0
        rm -f ledgermq/compiled/*.so
        cp "$@" ledgermq/compiled/
    else
        rm -f ledgermq/compiled/*.so
        ! has_compiler || { ensure_venv test && ours hatch_build; } ||
            finish "FAILED: the build of the C extensions, after"
    fi
}

# --- the parts ------------------------------------------------------------------------------------

lint() {
    # -a looks into what the programs source.
    "$venv/bin/shellcheck" -a deploy/container/healthcheck fast-try.sh test.sh .ci/run bin/dledger/fast-try.sh bin/mq* \
        bin/runserver.sh bin/runbroker.sh bin/tools.sh bin/namesrv-ctl.sh bin/broker-ctl.sh \
        tests/drill/boot_host.sh tests/drill/guest/init.sh &&
        tool ruff check . && tool ruff format --check . &&
        "$python" -P -c 'from importlinter.cli import lint_imports_command as main; main()'
}

# in_background PROGRAM...: it uses the time in which the next parts wait, or use only one core.
in_background() {
    background_output=$(mktemp)
    "$@" >"$background_output" 2>&1 &
    background_pid=$!
    trap 'kill "$background_pid" 2>/dev/null; rm -f "$background_output"' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
}

await_background() {
    wait "$background_pid"
    background_code=$?
    background_pid=
    cat "$background_output"
    return "$background_code"
}

first() {
    in_background "$python" -P -m pytest -q --timeout 300 -s "$DRILL"
    # Few of these tests wait, and each worker must first import all of them.
    # shellcheck disable=SC2086  # a list of arguments
    part "Unit tests, scenarios, golden files" quick_tests -n 3 "$FEW_EXAMPLES" $FIRST
    part "Killed leader" await_background
}

check() {
    in_background nice -n 19 "$python" -m tests.sim.group --jobs 2 --first 2048 --seeds 20
    # pip uses one core, and leaves the other one to the simulation.
    part "Remaining test tools" ensure_venv test-ci
    part "Lint and import rules" lint
    # Without --num-workers: mypy crashes if a worker needs more than three seconds to start.
    part "Types" tool mypy
    # Many of these tests wait: four workers would leave the cores idle for a third of the time.
    # shellcheck disable=SC2046,SC2086  # lists of arguments
    part "Other unit tests, integration tests, properties" quick_tests -n 6 "$FEW_EXAMPLES" $(printf ' --ignore %s' $FIRST)
    part "Rest of the group simulation" await_background
}

smoke() {
    if need "Go 1.27, or 1.22 with GOTOOLCHAIN=auto" golang-go has_go; then
        in_background "$python" -m tests.chaos run --seed 0xC4A06 --faults 8
    fi
    need "a JDK with Maven" "default-jdk-headless maven" has javac mvn
    need Chromium "chromium fonts-liberation" has "${CHROMIUM:-chromium}"
    need PostgreSQL postgresql has_postgres
    # shellcheck disable=SC2086  # a list of arguments
    part "Java client, gRPC client, dashboard, outbox" tool pytest -q --timeout 300 --durations 3 -m smoke $SMOKE
    [ -z "${background_pid:-}" ] || part "Rest of the short chaos run" await_background
}

# The smaller files take their versions from the largest one.
lock() {
    set -- uv pip compile --quiet --universal --python-version 3.14 --no-annotate \
        --custom-compile-command "./test.sh lock" pyproject.toml "$@"
    tool "$@" --extra test --output-file "$(constraints_of test)" || return
    for smaller in test-ci test-unit; do
        tool "$@" --extra "$smaller" --constraints "$(constraints_of test)" \
            --output-file "$(constraints_of "$smaller")" || return
    done
}

format() {
    tool ruff check --fix .
    tool ruff format .
}

# --- the command line -----------------------------------------------------------------------------

command=${1:-first}
[ $# -eq 0 ] || shift
extra="test"
# Each command becomes a command line in "$@".
case $command in
first | check) extra=test-unit && set -- "$command" ;;
smoke | format) extra=test-ci && set -- "$command" "$@" ;;
lock) set -- "$command" "$@" ;;
pytest) set -- quick_tests "$@" ;;
release | soak | all) set -- ours tests.jobs "$command" "$@" ;;
run)
    [ $# -gt 0 ] || fail 2 "Name a module, for example: ./test.sh run tests.stories --help"
    set -- ours "$@"
    ;;
site) set -- ours docgen "$@" ;;
help | -h | --help)
    usage
    exit
    ;;
*)
    usage >&2
    exit 2
    ;;
esac

cd "$root" || exit 1
began_s=$(date +%s)
# Go's installer uses this folder, and does not change the PATH.
[ ! -d /usr/local/go/bin ] || (export GOTOOLCHAIN=local && has_go) || PATH=/usr/local/go/bin:$PATH
ensure_venv "$extra"
# Thousands of interpreters are started: each would compile everything again, half a second of work.
unset PYTHONDONTWRITEBYTECODE
need_compiler
place_compiled
mkdir -p build
"$@" || exit
case $command in first | check | smoke) finish "passed in" ;; esac
