/* Writes the native stack to a file when the process crashes; stacks.py reads it. Needs glibc. */
#define _GNU_SOURCE
#include <signal.h>
#include <unistd.h>

#include "host.h"

/* Two slots of the worker's activity page (connserver/cluster/activity_page.py). */
struct slot {
    uint64_t serial, source[3];
};
static volatile struct slots {
    struct slot callback, native_thread;
} *page;
static struct slot last_native_handler;

void note_native_handler(void) {
    if (page != NULL && page->callback.serial != 0) last_native_handler = page->callback;
}

#ifdef __GLIBC__
#include <execinfo.h>

enum { MAX_FRAMES = 48, UNWIND_LIMIT_S = 1 };
static int stack_file;
static struct sigaction former[NSIG];

static void on_crash(int number) {
    void *frames[MAX_FRAMES];
    if (PyGILState_GetThisThreadState() == NULL) {
        /* Native code has started this thread, so the handler that happens to run now is innocent. */
        page->native_thread = last_native_handler;
        page->native_thread.serial = UINT64_MAX;
    }
    sigaction(number, &former[number], NULL);
    /* The unwinder can wait for a lock that the crashed code holds. The alarm is set first, because it replaces
     * that of the handler's time limit, which would end the process too soon. */
    alarm(UNWIND_LIMIT_S);
    signal(SIGALRM, SIG_DFL);
    int count = backtrace(frames, MAX_FRAMES);
    /* After this handler, the signal's trampoline and the fault come return addresses, which can belong to
     * the line after their call. */
    for (int i = 3; i < count; i++) frames[i] = (char *)frames[i] - 1;
    backtrace_symbols_fd(frames, count, stack_file);
    raise(number); /* for Python's faulthandler */
}

__attribute__((visibility("default"))) void connserver_record_stack(int file, struct slots *slots) {
    static const int fatal[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGABRT};
    struct sigaction action = {.sa_handler = on_crash, .sa_flags = SA_ONSTACK | SA_NODEFER};
    void *frame;
    backtrace(&frame, 1); /* the first call allocates, which a signal handler must not do */
    stack_file = file;
    page = slots;
    for (size_t i = 0; i < sizeof fatal / sizeof *fatal; i++) sigaction(fatal[i], &action, &former[fatal[i]]);
}
#endif
