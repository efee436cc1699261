#!/bin/sh
# Installs what the tests need and runs them. `./test.sh help` says which parts there are.

root=$(CDPATH='' cd -- "$(dirname "$0")" && pwd) || exit 1
. "$root/bin/python-env.sh"

UNIT="not slow and not chaos and not interop"
QUICK="$UNIT and not thorough"
# The tests of code that has a compiled twin: ./test.sh smoke repeats them in pure Python.
WITH_TWINS="tests/unit/remoting/test_frame.py tests/unit/remoting/test_message_record.py
    tests/unit/broker/requests tests/unit/broker/log tests/unit/broker/queues
    tests/integration/broker/requests tests/integration/broker/log
    tests/integration/dledger/test_group.py tests/golden"
# Of the group simulation's fixed seeds, compiled and in pure Python.
QUICK_SEEDS=20
SMOKE_SEEDS=80
ALL_SEEDS=2000
FIRST_PURE_SEED=100
SMOKE_PURE_SEEDS=10
ALL_PURE_SEEDS=130
FEW_EXAMPLES=--hypothesis-profile=quick
DRILL=tests/chaos/test_drill.py::test_killed_leader
# Unit tests would import the tests with processes, only to leave them out.
WITHOUT_PROCESSES="--ignore tests/chaos --ignore tests/drill --ignore tests/interop"

usage() {
    cat <<END
usage: test.sh [PART]

  (no part)  what every change must pass, in 6 minutes: lint, types, import rules, unit and
             integration tests, scenarios, golden files, $QUICK_SEEDS seeds of the group simulation, a killed leader
  unit       only tests/unit, which start no server and no program
  smoke      one case for each feature with real processes and Java clients, a short chaos run,
             $SMOKE_SEEDS more seeds, a part of the tests in pure Python, and the site; continuous
             integration runs it after the tests above
  all        everything: the tests above and the parts thorough, sim, small-cases, model, pure,
             processes, chaos, combined

  thorough   damage to any file, loss of power at any write, seeds that have found a fault, more
             examples of properties, further cases of features
  sim        the group simulation: $ALL_SEEDS fixed seeds and 20 fresh ones; SEED=0x5f1c: that one; --help
  sim-long   the group simulation: 30,000 seeds, report in build/sim-long.json
  small-cases every small history of a change of members with every fault; --help
  model      the Promela model of elections and changes of members; needs Spin; --help
  compiled   all unit tests with the compiled functions
  pure       all unit tests in pure Python
  processes  all tests with real processes, the Java clients among them
  interop    of these the official clients against ledgermq; needs a JDK, Maven, Go and Node.js
  drill      of these the kill-the-leader drills
  chaos      real processes behind toxiproxy, with all faults; needs Go; SEED=0x5f1c: that run
  combined   spread, retire, restore, member and user changes at random, under keyed load; --help
  chaos-long 500 faults, then 200 ends of the leader; an hour

  format     format the sources
  site       write the reference pages, and build the manual into build/site
  lock       write tests/constraints.txt, the versions of the test tools; --upgrade: the newest
  schema     generate the descriptor set and the type stubs of mqproxy's messaging.proto
  stalls     the tests without processes, with timers that expire at the worst moment
  mutants    wrong changes of the source, one at a time: a test must notice each; --help
  mutation   every small change of the Raft core that mutmut knows; --help
  bench      speed beside the Java original, NATS and Kafka; docs/performance.md; --help

A part that lacks a JDK, Maven, Node.js, Go, Chromium, Redis, MinIO, Spin or a C compiler is left out, and the
last line says so. With CI=true only MinIO is left out: what is missing is installed when we are root, and a test
that would skip fails. PYTHON and LEDGERMQ_VENV: see ./fast-try.sh help.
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

# leave_out TITLE NEEDED
leave_out() {
    left_out="${left_out:+$left_out, }$1 (no $2)"
}

# finish WORDS: the summary, in one last line.
finish() {
    code=0
    case $1 in FAILED*) code=1 ;; esac
    [ -z "${times:-}" ] || printf '\n== Times%s\n\n' "$times"
    say "$1 $(($(date +%s) - began_s)) s${left_out:+; left out: $left_out}"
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

# unit_tests PURE ARGUMENT...: tests without processes; PURE=1 with the pure functions, 0 with the
# compiled ones. There are more workers than processors, because many tests wait.
unit_tests() {
    pure=$1
    shift
    # shellcheck disable=SC2086  # a list of arguments
    in_memory env LEDGERMQ_PURE="$pure" "$python" -P -m pytest -q -n 4 --dist loadfile --timeout 300 \
        $WITHOUT_PROCESSES "$@"
}

# with_processes ARGUMENT...: tests that start brokers.
with_processes() {
    tool pytest -q --timeout 300 "$@"
}

# --- what a part needs ----------------------------------------------------------------------------

# need TITLE WHAT TEST PACKAGES: true when TEST succeeds; else the packages are installed (CI=true), or
# TITLE is left out.
need() {
    if "$3"; then return; fi
    if [ "${CI:-}" = true ] && [ "$(id -u)" = 0 ]; then
        # shellcheck disable=SC2086  # a list of packages
        apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq $4 >/dev/null
        if "$3"; then return; fi
    fi
    [ "${CI:-}" != true ] || finish "FAILED: $1 needs $2, and CI=true leaves nothing out ($4); after"
    leave_out "$1" "$2"
    return 1
}

has_java() {
    command -v javac >/dev/null 2>&1 && command -v mvn >/dev/null 2>&1
}

has_node() {
    command -v node >/dev/null 2>&1 && command -v npm >/dev/null 2>&1
}

# What the tests with official clients need. Without Node.js they leave out its client only.
need_java() {
    need "$1" "JDK with Maven" has_java "default-jdk-headless maven" || return
    need "client for Node.js" Node.js has_node "nodejs npm" || :
}

has_browser() {
    [ -n "${CHROMIUM:-}" ] || command -v chromium >/dev/null 2>&1
}

# The tests of the dashboard.
need_browser() {
    need "$1" Chromium has_browser "chromium fonts-noto-cjk"
}

has_redis() {
    command -v redis-server >/dev/null 2>&1
}

# The control for the Celery transport.
need_redis() {
    need "$1" Redis has_redis redis-server
}

has_minio() {
    command -v minio >/dev/null 2>&1
}

# The archive's S3 server. Debian has no package of it; see tests/support/s3.py.
need_minio() {
    has_minio || {
        leave_out "$1" MinIO
        return 1
    }
}

has_spin() {
    command -v spin >/dev/null 2>&1 && command -v cc >/dev/null 2>&1
}

# Toxiproxy and the load generator of bench/ need it.
has_go() {
    for go in go /usr/local/go/bin/go; do
        if "$go" version 2>/dev/null | grep -Eq 'go(1\.(2[2-9]|[3-9][0-9])|[2-9])'; then
            # What tests/support/go.py finds.
            [ "$go" = go ] || export PATH="/usr/local/go/bin:$PATH"
            return
        fi
    done
    return 1
}

need_go() {
    need "$1" "Go 1.22 or newer" has_go golang-go
}

need_compiler() {
    need "$1" "C compiler with the headers of Python and zlib" has_compiler \
        "gcc libc6-dev python3-dev zlib1g-dev"
}

# --- the parts ------------------------------------------------------------------------------------

lint() {
    # -a looks into what the programs source.
    "$venv/bin/shellcheck" -a fast-try.sh test.sh .ci/run bin/dledger/fast-try.sh bin/mq* \
        bin/runserver.sh bin/runbroker.sh bin/tools.sh bin/namesrv-ctl.sh bin/broker-ctl.sh \
        tests/drill/boot_host.sh &&
        tool ruff check . && tool ruff format --check . &&
        "$python" -P -c 'from importlinter.cli import lint_imports_command as main; main()'
}

# Beside the type checker, which uses one processor, the unit tests are imported and so compiled: each
# of their workers would do that for itself.
types() {
    # shellcheck disable=SC2086  # a list of arguments
    tool pytest -q --collect-only $WITHOUT_PROCESSES >/dev/null 2>&1 &
    collection_pid=$!
    tool mypy
    types_code=$?
    wait "$collection_pid"
    return "$types_code"
}

# start_simulation ARGUMENT...: the simulation starts first and has the lowest priority: it gets the CPU time that the other parts
# leave while they wait or use one core.
start_simulation() {
    sim_output=$(mktemp)
    nice -n 19 "$python" -m tests.sim.group --jobs 2 "$@" >"$sim_output" 2>&1 &
    sim_pid=$!
    trap 'kill "$sim_pid" 2>/dev/null; rm -f "$sim_output"' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
}

await_simulation() {
    wait "$sim_pid"
    sim_code=$?
    sim_pid=
    cat "$sim_output"
    return "$sim_code"
}

quick() {
    need_compiler "compiled functions" && has_twins=true || has_twins=false
    place_compiled
    start_simulation --seeds "$QUICK_SEEDS"
    part "Lint and import rules" lint
    part "Types" types
    if "$has_twins"; then compiled "$FEW_EXAMPLES"; else pure "$FEW_EXAMPLES"; fi
    part "Rest of the group simulation" await_simulation
    part "Killed leader" with_processes -s "$DRILL"
}

smoke() {
    place_compiled
    start_simulation --first "$QUICK_SEEDS" --seeds "$SMOKE_SEEDS"
    part "Reference pages and site" site --check
    if has_compiler; then
        # shellcheck disable=SC2086  # a list of arguments
        pure "$FEW_EXAMPLES" $WITH_TWINS
        part "Group simulation in pure Python" pure_sim --first "$FIRST_PURE_SEED" --seeds "$SMOKE_PURE_SEEDS"
    fi
    which=smoke
    need_java "Java clients" || which="$which and not interop"
    need_browser dashboard || which="$which and not browser"
    need_redis "Celery's control" || which="$which and not redis"
    # Two at a time: they mostly wait, and none depends on the speed of the machine.
    part "Smoke with real processes" with_processes -n 2 --dist loadfile -m "$which" \
        --deselect "$DRILL"
    if need_go "short chaos run"; then
        part "Short chaos run" ours tests.chaos run --seed 0xC4A06 --faults 8
    fi
    part "Rest of the group simulation" await_simulation
}

thorough() {
    part "Thorough tests" unit_tests 0 -m "thorough or (hypothesis and $UNIT)"
}

# small_cases [ARGUMENT...]
small_cases() {
    part "Small cases" ours tests.sim.small_scope "$@"
}

# model [ARGUMENT...]
model() {
    ! need model "Spin with a C compiler" has_spin "spin gcc" || part "Model" ours tests.model "$@"
}

# Everything that `quick` has not run.
rest() {
    part "Reference pages and site" site --check
    thorough
    part "Group simulation" sim --first "$QUICK_SEEDS" --seeds "$((ALL_SEEDS - QUICK_SEEDS))"
    small_cases --nodes 4
    model
    if has_compiler; then
        pure
        part "Thorough unit tests in pure Python" unit_tests 1 -m "thorough and not compiled" \
            tests/unit tests/integration
        part "Group simulation in pure Python" pure_sim --first "$FIRST_PURE_SEED" --seeds "$ALL_PURE_SEEDS"
    fi
    processes --deselect "$DRILL"
    chaos
    combined
}

# The tests import the checkout, so they need the compiled modules beside their sources. The
# installation has built them from the same sources, unless it is a pure one or its build failed.
place_compiled() {
    rm -f ledgermq/compiled/*.so
    if has_compiled_functions; then
        cp "$venv"/lib/python*/site-packages/ledgermq/compiled/*.so ledgermq/compiled/
    elif has_compiler; then
        ours hatch_build || finish "FAILED: the build of the compiled functions, after"
    fi
}

# compiled [ARGUMENT...]
compiled() {
    part "Unit tests, scenarios, golden files" unit_tests 0 -m "$QUICK" "$@"
}

# pure [ARGUMENT...]
pure() {
    part "Unit tests in pure Python" unit_tests 1 -m "$QUICK and not compiled" "$@"
}

processes() {
    which="slow or chaos or interop"
    need_java "Java clients" || which="(slow or chaos) and not interop"
    need_browser dashboard || which="($which) and not browser"
    need_redis "Celery's control" || which="($which) and not redis"
    need_minio "the archive in S3" || which="($which) and not minio"
    part "Tests with real processes" with_processes -m "$which" "$@"
}

# Groups of real brokers that are broken in every way; docs/internals/testing.md, "Chaos".
chaos() {
    ! need_go chaos || part "Chaos" ours tests.chaos run ${SEED:+--seed "$SEED"}
}

# combined [ARGUMENT...]
combined() {
    part "Features combined" ours tests.chaos.combined "$@"
}

# Whole groups of real replicas in a simulated world; docs/internals/testing.md, "Group simulation".
sim() {
    if [ -n "${SEED:-}" ]; then
        ours tests.sim.group --seed "$SEED"
    else
        ours tests.sim.group --jobs 2 "$@"
    fi
}

pure_sim() (
    export LEDGERMQ_PURE=1
    sim "$@"
)

lock() {
    tool uv pip compile --quiet --universal --python-version 3.11 --extra test --no-annotate \
        --custom-compile-command "./test.sh lock" --output-file "$constraints" "$@" pyproject.toml
}

schema() {
    ours tests.support.grpc_schema
}

site() {
    ours manual "$@"
}

format() {
    tool ruff check --fix .
    tool ruff format .
}

command=${1:-quick}
[ $# -eq 0 ] || shift
case $command in
quick | check | unit | smoke | all | thorough | sim | sim-long | compiled | pure | processes | interop | drill | chaos | chaos-long) ;;
stalls | small-cases | model | combined | format | lock | schema | site | mutants | mutation | bench) ;;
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
ensure_venv test
# Thousands of interpreters are started: each would compile everything again, half a second of work.
unset PYTHONDONTWRITEBYTECODE
case $command in
quick | check) quick ;;
unit) place_compiled && compiled "$FEW_EXAMPLES" tests/unit "$@" ;;
smoke) smoke ;;
all) quick && rest ;;
thorough) thorough ;;
stalls) place_compiled && compiled "$FEW_EXAMPLES" -p tests.support.stalls "$@" ;;
small-cases) small_cases "$@" ;;
model) model "$@" ;;
sim)
    [ $# -gt 0 ] || set -- --seeds "$ALL_SEEDS" --fresh 20
    place_compiled && sim "$@"
    exit
    ;;
sim-long)
    place_compiled && mkdir -p build && sim --seeds 30000 --json build/sim-long.json "$@"
    exit
    ;;
compiled) ! need_compiler "compiled functions" || { place_compiled && compiled; } ;;
pure) pure ;;
processes) processes ;;
interop) ! need_java "Java clients" || ! need_go "Go clients" || part "Interop tests" with_processes -m interop ;;
drill) part "Drills" with_processes -s -m chaos ;;
chaos) chaos ;;
combined) combined "$@" ;;
chaos-long) part "Long chaos run" ours tests.chaos long ;;
format | lock | schema | site)
    "$command" "$@"
    exit
    ;;
mutants)
    place_compiled && ours tests.mutants "$@"
    exit
    ;;
mutation)
    ours tests.mutants.mutation "$@"
    exit
    ;;
bench)
    place_compiled && ours bench "$@"
    exit
    ;;
esac
finish "passed in"
