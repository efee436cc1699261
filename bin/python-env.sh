# shellcheck shell=sh
# Finds a Python, creates the virtual environment and installs the project into it.
# Sourced by fast-try.sh, test.sh and the scripts in bin/. The caller sets `root`, the checkout.
#
# Environment variables:
#   PYTHON              the interpreter for the virtual environment
#   LEDGERMQ_VENV       folder of the virtual environment, default <checkout>/.venv
#   LEDGERMQ_COMPILE=0  install pure Python, now and later; 1: C extensions again
# pip's own settings (index, proxy, certificates) apply unchanged.

EXIT_FAILED=1
EXIT_NO_PYTHON=3

# use_venv FOLDER
use_venv() {
    case $1 in
    /*) venv=$1 ;;
    # Absolute, because pip runs in another folder.
    *) venv=$PWD/$1 ;;
    esac
    python=$venv/bin/python
    stamp=$venv/.ledgermq-installed
}

use_venv "${LEDGERMQ_VENV:-$root/.venv}"

# constraints_of EXTRA: prints the file with the versions of an extra's test tools, if it has one.
# They are pinned, so that a new release of a tool cannot fail the tests.
constraints_of() {
    case $1 in test*) say "tests/constraints${1#test}.txt" ;; esac
}

say() {
    printf '%s\n' "$*"
}

warn() {
    printf '%s\n' "$*" >&2
}

# fail CODE LINE...: the lines to stderr, then exit.
fail() {
    fail_code=$1
    shift
    for fail_line in "$@"; do warn "$fail_line"; done
    exit "$fail_code"
}

# --- locks: a directory, since mkdir is atomic everywhere -------------------------------------

LOCK_WAIT_S=300

is_alive() {
    [ -n "$1" ] && { kill -0 "$1" 2>/dev/null || [ -d "/proc/$1" ]; }
}

# take_lock DIR: waits until no running process holds the lock, then takes it.
take_lock() {
    lock_until=$(($(date +%s) + LOCK_WAIT_S))
    while ! mkdir "$1" 2>/dev/null; do
        [ -d "$1" ] || fail "$EXIT_FAILED" "Cannot write in $(dirname "$1"). Make it writable," \
            "or choose other places: STORE_ROOT (data), LEDGERMQ_VENV (virtual environment)."
        lock_holder=$(cat "$1/pid" 2>/dev/null)
        # A lock with our own pid is stale: a restarted container assigns the same pids again. But
        # another container, with another host name, may share the folder and have the same pid.
        if { [ "$lock_holder" = "$$" ] && [ "$(cat "$1/host" 2>/dev/null)" = "$(uname -n)" ]; } ||
            { [ -n "$lock_holder" ] && ! is_alive "$lock_holder"; }; then
            rm -rf "$1"
        elif [ "$(date +%s)" -ge "$lock_until" ]; then
            fail "$EXIT_FAILED" "Process ${lock_holder:-?} has held $1 for $LOCK_WAIT_S s." \
                "If it is not a process of ledgermq, remove that folder and try again."
        else
            sleep 0.2
        fi
    done
    uname -n >"$1/host"
    printf '%s\n' "$$" >"$1/pid"
}

# release_lock DIR: has no effect on another process's lock.
release_lock() {
    if [ "$(cat "$1/pid" 2>/dev/null)" = "$$" ]; then rm -rf "$1"; fi
}

# --- the interpreter ----------------------------------------------------------------------------

PROBE='
import sys
if sys.version_info < (3, 14):
    sys.exit(4)
try:
    import ensurepip, venv
except ImportError:
    print("python%d.%d" % sys.version_info[:2])
    sys.exit(5)
if sys.version_info < (3, 14, 5):
    sys.exit(6)
'

# Run each candidate: a version manager's shim can be on PATH without its Python. 3.14 comes first,
# because lz4 has no wheel for 3.15. uv's folder is searched because uv may not be on PATH.
# 3.14.0 to 3.14.4 pause large servers, so a later 3.14 replaces them, unless PYTHON names one.
find_python() {
    lacks_ensurepip='' base_python=''
    of_uv=${UV_PYTHON_INSTALL_DIR:-${XDG_DATA_HOME:-${HOME:-}/.local/share}/uv/python}
    for candidate in ${PYTHON:+"$PYTHON"} python3.14 "$of_uv"/cpython-3.14*/bin/python3 \
        python3.15 python3 "$of_uv"/cpython-3.*/bin/python3; do
        # The C extensions rely on the GIL.
        case $candidate in "${PYTHON:-}") ;; "$of_uv"/*+freethreaded*) continue ;; esac
        case $base_python:$candidate in ?*:python3.15) break ;; esac
        probe_output=$("$candidate" -I -c "$PROBE" 2>/dev/null)
        case $? in
        0)
            base_python=$candidate
            return 0
            ;;
        6)
            base_python=${base_python:-$candidate}
            [ "$candidate" != "${PYTHON:-}" ] || return 0
            ;;
        4) problem="is older than 3.14" ;;
        5)
            problem="has no ensurepip"
            lacks_ensurepip=${lacks_ensurepip:-$probe_output}
            ;;
        *) problem="does not run" ;;
        esac
        if [ "$candidate" = "${PYTHON:-}" ]; then
            warn "PYTHON=$PYTHON $problem; looking for another."
        fi
    done
    [ -n "$base_python" ]
}

fail_no_python() {
    if [ -n "$lacks_ensurepip" ]; then
        warn "$lacks_ensurepip is here, but without ensurepip, which makes virtual environments."
        warn "  Debian, Ubuntu:  sudo apt-get install $lacks_ensurepip-venv"
    else
        warn "No usable Python: ledgermq needs 3.14 or newer, with ensurepip."
        warn "  Ubuntu 26.04:    sudo apt-get install python3-venv"
        warn "  Fedora:          sudo dnf install python3.14"
        warn "  macOS:           brew install python@3.14"
    fi
    warn "  Any system:      uv python install 3.14    (get uv: https://docs.astral.sh/uv/)"
    warn "Then repeat this command. Or name a Python: PYTHON=/path/to/python3"
    exit "$EXIT_NO_PYTHON"
}

# --- the installation ---------------------------------------------------------------------------

# fingerprint: prints a checksum of the sources. File times do not work: an unpacked archive has
# files older than the stamp. Users edit the files in conf/, which are read from the checkout.
fingerprint() (
    cd "$root" || exit 1
    find -L pyproject.toml tests/constraints*.txt hatch_build.py ledgermq \
        \( -name __pycache__ -o -path ledgermq/conf \) -prune -o \
        -type f ! -name '*.so' -exec cksum {} + | LC_ALL=C sort | cksum
)

# has_compiler: true if the C extensions can be built with this environment's Python.
has_compiler() {
    printf '#include <Python.h>\n#include <zlib.h>\n' | "${CC:-cc}" -E -x c - -o /dev/null \
        -I "$("$python" -c 'import sysconfig; print(sysconfig.get_path("include"))')" 2>/dev/null
}

# includes EXTRA OTHER: true if an environment with EXTRA has the packages of OTHER.
includes() {
    case $1:$2 in
    *: | "$2:$2" | test:test-* | test-ci:test-unit) ;;
    *) false ;;
    esac
}

# is_installed EXTRA: true if the environment has these sources with EXTRA ("" for none).
is_installed() {
    [ -x "$python" ] && [ -f "$stamp" ] || return 1
    stamp_build=
    { read -r stamp_print && read -r stamp_extra && read -r stamp_build; } <"$stamp" 2>/dev/null
    [ "$stamp_print" = "$(fingerprint)" ] && includes "$stamp_extra" "$1" &&
        case ${LEDGERMQ_COMPILE:-}:$stamp_build in
        0:pure | 1:compiled | :*) ;;
        1:fallback) ! has_compiler ;;
        *) false ;;
        esac
}

check_links() {
    for package in "$root"/ledgermq/*; do
        case ${package##*/} in *.*) continue ;; esac
        [ -d "$package" ] || fail "$EXIT_FAILED" \
            "$package is not a link to ../${package##*/}: this copy lost its symbolic links" \
            "(a Windows drive, or git with core.symlinks=false). Clone or unpack it again on a" \
            "file system that has them; in WSL2 that is the Linux home folder, not /mnt/c."
    done
}

# foreign_package: prints a package in the environment that ledgermq did not install, if there is
# one.
foreign_package() {
    [ -f "$stamp" ] || find "$venv/" -path '*/site-packages/*.dist-info' -prune \
        ! -name 'pip-*' ! -name 'setuptools-*' 2>/dev/null | head -n 1
}

# Prints the wheel of pip that Python includes, or that the system provides in its place.
BUNDLED_PIP='
import ensurepip, pathlib, sysconfig
for folder in sysconfig.get_config_var("WHEEL_PKG_DIR"), ensurepip.__path__[0] + "/_bundled":
    if folder and (wheels := sorted(pathlib.Path(folder).glob("pip-*.whl"))):
        print(wheels[-1])
        break
'

# add_pip: ensurepip needs three times as long, because it compiles all of pip and of setuptools.
add_pip() {
    pip_wheel=$("$python" -I -c "$BUNDLED_PIP")
    PIP_CONFIG_FILE=/dev/null "$python" -I "$pip_wheel/pip" --isolated install --quiet --no-index \
        --no-compile --disable-pip-version-check "$pip_wheel" 2>/dev/null ||
        "$python" -I -m ensurepip --default-pip >/dev/null
}

# make_venv: creates the environment. This removes everything in the folder, so the folder must be
# empty or an environment that ledgermq created.
make_venv() {
    if [ -e "$venv" ] && [ ! -f "$venv/pyvenv.cfg" ] && [ -n "$(ls -A "$venv" 2>/dev/null)" ]; then
        fail "$EXIT_FAILED" "$venv contains something that is not a virtual environment." \
            "Set LEDGERMQ_VENV to a new folder."
    fi
    if [ -n "$(foreign_package)" ]; then
        fail "$EXIT_FAILED" "$venv has packages that ledgermq did not install, and its Python has no pip." \
            "Set LEDGERMQ_VENV to a new folder, or add pip: $python -m ensurepip"
    fi
    find_python || fail_no_python
    # venv looks for the standard library beside a link, such as uv's ~/.local/bin/python3.14.
    base_python=$(readlink -f -- "$(command -v "$base_python")")
    warn "Creating the virtual environment $venv with $base_python ..."
    { "$base_python" -I -m venv --clear --without-pip "$venv" && add_pip; } || fail "$EXIT_NO_PYTHON" \
        "Could not create $venv: see above. If the folder is not writable, set LEDGERMQ_VENV."
}

DEPENDENCIES='
import sys, tomllib
with open("pyproject.toml", "rb") as file:
    project = tomllib.load(file)["project"]
print(*project["dependencies"], *project["optional-dependencies"].get(sys.argv[1], ()), sep="\n")
'

# pip_install EXTRA BUILD: installs the other packages during the build, which begins on one core.
# Only one pip at a time changes the environment. BUILD is empty if only these packages are missing.
pip_install() (
    cd "$root" || exit 1
    # The user's settings for installations outside a virtual environment must not apply here.
    unset PIP_TARGET PIP_PREFIX PIP_ROOT PYTHONHOME PYTHONDONTWRITEBYTECODE
    # Hatchling's switch that disables hatch_build.py.
    if [ "$2" = pure ]; then export HATCH_BUILD_NO_HOOKS=true; fi
    export PIP_USER=0 PIP_QUIET=1 PIP_DISABLE_PIP_VERSION_CHECK=1
    # The build and the tests import a small part of their tools: no bytecode in advance.
    export PIP_COMPILE=0
    rm -rf "$venv/wheel" && mkdir "$venv/wheel" || exit
    pinned=$(constraints_of "$1")
    if [ -n "$pinned" ]; then
        # An older pip works too, but needs twice as long to find so many packages in the index.
        "$python" -m pip install --compile 'pip>=25.1' || :
        "$python" -m pip install --no-compile --no-deps --requirement "$pinned" &
    else
        "$python" -I -c "$DEPENDENCIES" "$1" >"$venv/wheel/dependencies.txt" || exit
        "$python" -m pip install --compile --requirement "$venv/wheel/dependencies.txt" &
    fi
    others_pid=$!
    trap 'kill "$others_pid" 2>/dev/null; rm -rf "$venv/wheel"' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
    [ -z "$2" ] || "$python" -m pip wheel --no-deps --wheel-dir "$venv/wheel" . || exit
    wait "$others_pid" || exit
    others_pid=
    [ -n "$2" ] || exit 0
    "$python" -m pip install --no-compile --no-deps --force-reinstall "$venv"/wheel/*.whl || exit
    # On all cores; pip would use one.
    [ -n "$pinned" ] || "$python" -I -m compileall -q -j 0 "$venv"/lib/*/site-packages/ledgermq || :
)

has_compiled_functions() {
    [ -n "$(find "$venv/lib" -path '*/ledgermq/compiled/*.so' 2>/dev/null)" ]
}

# packages: prints the installed packages with their versions.
packages() {
    find "$venv/" -path '*/site-packages/*.dist-info' -prune 2>/dev/null | LC_ALL=C sort
}

# restore_stamp: after a failed extra, marks the environment as usable again, unless pip has changed
# a package. It may have been upgrading one that ledgermq needs.
restore_stamp() {
    if [ -n "$usable_stamp" ] && [ "$(packages)" = "$old_packages" ]; then
        printf '%s\n' "$usable_stamp" >"$stamp"
    fi
}

# install_locked EXTRA: installs the project while holding a lock, because another process may be
# installing too. Runs in a subshell, to have separate traps.
install_locked() (
    check_links
    mkdir -p "$(dirname "$venv")" 2>/dev/null
    take_lock "$venv.lock"
    usable_stamp=
    trap 'restore_stamp; release_lock "$venv.lock"' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
    extra=$1
    is_installed "$extra" && exit 0
    build=
    if [ -f "$stamp" ]; then
        { read -r _ && read -r old_extra && read -r build; } <"$stamp"
        if includes "$old_extra" "$extra"; then extra=$old_extra; fi
    fi
    case ${LEDGERMQ_COMPILE:-}:$build in
    0:* | :pure) build=pure ;;
    *) build=compiled ;;
    esac
    "$python" -m pip --version >/dev/null 2>&1 || make_venv
    due_build=$build
    if is_installed ""; then due_build='' old_packages=$(packages) usable_stamp=$(cat "$stamp"); fi
    # Record the requested options first, so that they survive a failed installation.
    printf 'unfinished\n%s\n%s\n' "$extra" "$build" >"$stamp"
    warn "Installing ledgermq${extra:+ with its $extra packages} into $venv (about a minute) ..."
    pip_install "$extra" "$due_build" || fail "$EXIT_NO_PYTHON" "pip could not install the project: see above." \
        "Behind a proxy or with an index of your own, pip's settings apply:" \
        "HTTPS_PROXY, PIP_INDEX_URL, PIP_CERT, or pip.conf."
    usable_stamp=
    if [ "$build" = compiled ] && ! has_compiled_functions; then
        build=fallback
        warn "Installed in pure Python. For the compiled build, several times as fast: install a C compiler" \
            "and the headers of Python and zlib (Debian, Ubuntu: apt-get install gcc python3-dev" \
            "zlib1g-dev), then set LEDGERMQ_COMPILE=1 once."
    fi
    printf '%s\n%s\n%s\n' "$(fingerprint)" "$extra" "$build" >"$stamp"
)

# ensure_venv [EXTRA]: installs the project for "$python" unless it is up to date.
ensure_venv() {
    is_installed "${1:-}" || install_locked "${1:-}" || exit
}

# has_package: true if the environment has an installation of ledgermq, which may be outdated.
has_package() {
    set -- "$venv"/lib/python*/site-packages/ledgermq/local
    [ -x "$python" ] && [ -d "$1" ]
}
