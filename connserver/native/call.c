/* Loads a library, and calls its methods.
 *
 * Invariant: when a call ends, its context becomes invalid, and all memory that the method got is freed.
 */
#include "host.h"

#include <dlfcn.h>
#include <stdlib.h>

#define METHOD_CAPSULE "connserver.native.method"

_Thread_local struct cs_context *present_call;

/* --- a call --------------------------------------------------------------------------------------------- */

/* The return value for Python: the packed reply as bytes, or None without a reply; the number of a call whose
 * result is the reply; True if the reply is the result that a `then` got; (code, reason) for a refusal. NULL with
 * an exception if the call failed. */
static PyObject *result_of(cs_context *context, int32_t status) {
    if (context->error_type != NULL) {
        PyErr_Restore(context->error_type, context->error_value, context->error_traceback);
        return NULL;
    }
    if (status == CS_REFUSED && context->refusal != NULL) {
        Py_IncRef(context->refusal);
        return context->refusal;
    }
    if (status == CS_FAILED && context->failure != NULL) {
        PyErr_SetObject(PyExc_RuntimeError, context->failure);
        return NULL;
    }
    if (status != CS_OK) {
        return PyErr_Format(PyExc_RuntimeError, "the method returned %d without a reason; call `refuse` before "
                            "CS_REFUSED, and `fail` before CS_FAILED", (int)status);
    }
    switch (context->answer) {
    case ANSWER_FIELDS:
        Py_IncRef(context->fields);
        return context->fields;
    case ANSWER_CALL:
        return PyLong_FromUnsignedLongLong(context->answering_call);
    case ANSWER_RESULT:
        return PyBool_FromLong(1);
    case ANSWER_NONE:
        break;
    }
    Py_IncRef(Py_None);
    return Py_None;
}

static void release(cs_context *context) {
    if (context->kept != NULL) Py_DecRef(context->kept);
    if (context->fields != NULL) Py_DecRef(context->fields);
    if (context->refusal != NULL) Py_DecRef(context->refusal);
    if (context->failure != NULL) Py_DecRef(context->failure);
    while (context->chunks != NULL) {
        struct chunk *chunk = context->chunks;
        context->chunks = chunk->next;
        free(chunk);
    }
}

static PyObject *run_method(PyObject *self, PyObject *const *given, Py_ssize_t count) {
    const struct method *method = PyCapsule_GetPointer(self, METHOD_CAPSULE);
    if (method == NULL) return NULL;
    if (count != 3) {
        PyErr_SetString(PyExc_TypeError, "a method must be called with (context, me, arguments)");
        return NULL;
    }
    uint64_t me = PyLong_AsUnsignedLongLong(given[1]);
    const char *data = PyBytes_AsString(given[2]);
    if (data == NULL || PyErr_Occurred() != NULL) return NULL;
    cs_view arguments = {data, (size_t)PyBytes_Size(given[2])};
    cs_context context = {.python = given[0], .operations = method->operations, .outer = present_call};
    present_call = &context;
    note_native_handler();
    int32_t status = method->run(method->data, &context, me, arguments);
    present_call = context.outer;
    PyObject *result = result_of(&context, status);
    release(&context);
    return result;
}

typedef PyObject *(*fast_function)(PyObject *, PyObject *const *, Py_ssize_t);

static PyCFunction as_function(fast_function function) {
    /* PyMethodDef declares METH_FASTCALL functions as PyCFunction, hence the cast */
    union {
        fast_function fast;
        PyCFunction usual;
    } both = {.fast = function};
    return both.usual;
}

PyObject *method_function(const struct method *method) {
    static PyMethodDef definition = {"run", NULL, METH_FASTCALL, "Run a method of a loaded library."};
    definition.ml_meth = as_function(run_method);
    PyObject *capsule = PyCapsule_New((void *)method, METHOD_CAPSULE, NULL);
    if (capsule == NULL) return NULL;
    PyObject *function = PyCFunction_NewEx(&definition, capsule, NULL);
    Py_DecRef(capsule);
    return function;
}

/* --- loading -------------------------------------------------------------------------------------------- */

typedef const cs_plugin *(*entry_point)(const cs_host *);

/* open(path, operations): load a library, and return the tuple of read_plugin. The library is never unloaded,
 * because its table points into it, and it can have threads; only a rejected library is unloaded. */
static PyObject *open_library(PyObject *self, PyObject *const *given, Py_ssize_t count) {
    (void)self;
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "open must be called with (path, operations)");
        return NULL;
    }
    const char *path = PyBytes_AsString(given[0]);
    if (path == NULL) return NULL;
    if (PyTuple_Size(given[1]) != OPERATIONS) {
        PyErr_SetString(PyExc_TypeError, "the host was built for another number of operations");
        return NULL;
    }
    void *library = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    if (library == NULL) {
        PyErr_SetString(PyExc_OSError, dlerror());
        return NULL;
    }
    union {
        void *symbol;
        entry_point function;
    } entry = {.symbol = dlsym(library, "connserver_plugin")};
    PyObject *table = NULL;
    if (entry.symbol == NULL) {
        PyErr_SetString(PyExc_ValueError, "the library has no function connserver_plugin; in C++, write "
                                          "CONNSERVER_PLUGIN(name, version) to define it");
    } else {
        table = read_plugin(entry.function(&host_table), given[1]);
    }
    if (table == NULL) dlclose(library);
    return table;
}

/* The entry point for Python: returns the function `open`. */
CS_EXPORT PyObject *connserver_host(void) {
    static PyMethodDef definition = {"open", NULL, METH_FASTCALL, "Load a library and read its table."};
    definition.ml_meth = as_function(open_library);
    return PyCFunction_NewEx(&definition, NULL, NULL);
}
