// Preloaded into the counted process. It replaces the clock, fsync and the random numbers, counts
// bytecodes, and controls callgrind. world.py uses its variables and functions through ctypes.

#include <Python.h>
#include <time.h>
#include <valgrind/callgrind.h>

// valgrind's launcher also loads this library, and has none of Python's symbols.
#pragma weak PyBool_FromLong
#pragma weak PyCMethod_New
#pragma weak PyEval_SetTrace
#pragma weak PyFrame_GetCode
#pragma weak PyObject_CallNoArgs
#pragma weak PyObject_SetAttrString

enum { ROLES = 5, NO_ROLE = -1, SLOTS = 65536 };
constexpr long long NS = 1'000'000'000;
constexpr long long EPOCH_S = 1'800'000'000;

long long now_ns = 1000 * NS, fsyncs;

int clock_gettime(clockid_t id, struct timespec *time) {
    bool is_cpu_time = id == CLOCK_PROCESS_CPUTIME_ID || id == CLOCK_THREAD_CPUTIME_ID;
    long long ns = is_cpu_time ? 0 : now_ns + (id == CLOCK_REALTIME ? EPOCH_S * NS : 0);
    *time = (struct timespec){.tv_sec = ns / NS, .tv_nsec = ns % NS};
    return 0;
}

int fsync(int) {
    fsyncs++;
    return 0;
}

int fdatasync(int fd) { return fsync(fd); }

ssize_t getrandom(void *to, size_t size, unsigned) {
    static unsigned long long state = 1;
    for (size_t i = 0; i < size; i++) {
        state = state * 6364136223846793005ULL + 1;
        ((unsigned char *)to)[i] = state >> 56;
    }
    return size;
}

// The bytecodes of each code object, by role; a hash table with linear probing.
struct {
    PyObject *code;
    long long count[ROLES];
} table[SLOTS];
static int role = NO_ROLE;

static int count_bytecode(PyObject *, PyFrameObject *frame, int event, PyObject *) {
    if (role == NO_ROLE) return 0;
    if (event == PyTrace_CALL)
        return PyObject_SetAttrString((PyObject *)frame, "f_trace_opcodes", PyBool_FromLong(1));
    if (event != PyTrace_OPCODE) return 0;
    // The reference is kept, so that no other code object gets this address.
    PyObject *code = (PyObject *)PyFrame_GetCode(frame);
    size_t slot = ((size_t)code >> 4) % SLOTS;
    while (table[slot].code && table[slot].code != code) slot = (slot + 1) % SLOTS;
    table[slot].code = code;
    table[slot].count[role]++;
    return 0;
}

void trace(int is_on) {
    if (is_on) memset(table, 0, sizeof table);
    PyEval_SetTrace(is_on ? count_bytecode : nullptr, nullptr);
}

// Each role makes its calls through a function of its own, whose inclusive cost callgrind reports.
#define ROLE(n)                                       \
    PyObject *role_##n(PyObject *, PyObject *call) {  \
        role = n;                                     \
        PyObject *result = PyObject_CallNoArgs(call); \
        role = NO_ROLE;                               \
        return result;                                \
    }
ROLE(0) ROLE(1) ROLE(2) ROLE(3) ROLE(4)

PyObject *role_function(int n) {
    static PyMethodDef methods[ROLES] = {
        {"role", role_0, METH_O}, {"role", role_1, METH_O}, {"role", role_2, METH_O},
        {"role", role_3, METH_O}, {"role", role_4, METH_O},
    };
    return PyCMethod_New(methods + n, nullptr, nullptr, nullptr);
}

void instrument(void) { CALLGRIND_START_INSTRUMENTATION; }
void stop_instrumenting(void) { CALLGRIND_STOP_INSTRUMENTATION; }
void zero(void) { CALLGRIND_ZERO_STATS; }
void dump(const char *name) { CALLGRIND_DUMP_STATS_AT(name); }
