/* Internal declarations of the host (host.c, call.c, table.c, stack.c), the library between Python and plugins. */
#ifndef CONNSERVER_HOST_H
#define CONNSERVER_HOST_H

#include "connserver.h"
#include "python_abi.h"

/* Limits for what a plugin passes to the host. */
#define MAX_VIEW_BYTES ((size_t)16 << 20)
#define MAX_CALL_BYTES ((size_t)64 << 20)
#define MAX_TEXT_CHARS 1024u
#define MAX_KINDS 1024u
#define MAX_FIELDS 1024u
#define MAX_METHODS 8192u
#define MAX_ARGUMENTS 64u
#define MAX_ROLES 64u
#define MAX_MIGRATIONS 4096u
#define MAX_ROOMS 1024u

/* Indices into the tuple `operations` of the Python functions that implement cs_host. */
enum operation {
    OP_GET,
    OP_PUT,
    OP_CREATE,
    OP_REMOVE,
    OP_WHERE,
    OP_PUT_MANY,
    OP_NAMED,
    OP_USER,
    OP_CALL,
    OP_TELL,
    OP_ROOM_SEND,
    OP_ROOM_UPDATE,
    OP_ROOM_MEMBER,
    OP_TIMER_SET,
    OP_TIMER_CANCEL,
    OP_LOG,
    OP_ABOUT,
    OP_RANDOM,
    OP_VIEW_SET,
    OPERATIONS
};

/* One method or migration of a loaded library. Never freed, like the library. */
struct method {
    cs_run run;
    void *data;
    PyObject *operations;
};

/* A Python function (context, me, arguments) that runs a method; see result_of in call.c for what it returns. */
PyObject *method_function(const struct method *method);

enum answer { ANSWER_NONE, ANSWER_FIELDS, ANSWER_CALL, ANSWER_RESULT };

struct chunk {
    struct chunk *next;
    size_t unused; /* keeps what follows aligned */
};

struct cs_context {
    PyObject *python; /* the Python context; None in a migration */
    PyObject *operations;
    PyObject *kept; /* a list of the objects that views point into, or NULL */
    struct chunk *chunks;
    size_t allocated;
    enum answer answer;
    uint32_t answering_call;
    PyObject *fields;  /* of ANSWER_FIELDS */
    PyObject *refusal; /* (code, reason) */
    PyObject *failure; /* str */
    PyObject *error_type, *error_value, *error_traceback;
    struct cs_context *outer;
};

/* The innermost call that runs on this thread. */
extern _Thread_local struct cs_context *present_call;

/* Remembers the running handler, which is blamed if a thread of native code crashes later (stack.c). */
void note_native_handler(void);

extern const cs_host host_table;

/* The tuple (name, version, kinds, methods, migrations, rooms) of a plugin's table; NULL with a ValueError. */
PyObject *read_plugin(const cs_plugin *plugin, PyObject *operations);

#endif
