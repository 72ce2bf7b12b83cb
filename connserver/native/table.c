/* Converts a plugin's table into Python values.
 *
 * An incompatible or corrupt table is rejected with a reason: sizes and counts are checked before the
 * data behind them is read. Python checks names and types (partition/native/table.py).
 */
#define _POSIX_C_SOURCE 200809L
#include "host.h"

#include <stdlib.h>
#include <string.h>

static PyObject *refuse(const char *what, const char *why) {
    return PyErr_Format(PyExc_ValueError, "%s: %s", what, why);
}

/* A C string as bytes, at most MAX_TEXT_CHARS long. With `may_be_null`, NULL becomes empty bytes. */
static PyObject *text(const char *what, const char *from, int may_be_null) {
    if (from == NULL) {
        return may_be_null ? PyBytes_FromStringAndSize("", 0) : refuse(what, "the string is NULL");
    }
    size_t size = strnlen(from, MAX_TEXT_CHARS + 1);
    if (size > MAX_TEXT_CHARS) return refuse(what, "the string is longer than 1024 bytes, or is not NUL-terminated");
    return PyBytes_FromStringAndSize(from, (Py_ssize_t)size);
}

static PyObject *bytes(const char *what, cs_view view) {
    if (view.size > MAX_VIEW_BYTES || (view.data == NULL && view.size != 0)) {
        return refuse(what, "the view is larger than 16 MiB, or its data is NULL");
    }
    return PyBytes_FromStringAndSize(view.size ? view.data : "", (Py_ssize_t)view.size);
}

/* A tuple of these items, whose references it steals; NULL if one of them is NULL. */
static PyObject *tuple(PyObject *const *items, int count) {
    PyObject *made = PyTuple_New(count);
    int complete = made != NULL;
    for (int i = 0; i < count; i++) {
        if (items[i] == NULL) complete = 0;
        else if (made != NULL) PyTuple_SetItem(made, i, items[i]);
        else Py_DecRef(items[i]);
    }
    if (complete) return made;
    if (made != NULL) Py_DecRef(made);
    return NULL;
}

#define TUPLE(...) tuple((PyObject *const[]){__VA_ARGS__}, (int)(sizeof((PyObject *[]){__VA_ARGS__}) / sizeof(PyObject *)))

static PyObject *number(uint32_t value) {
    return PyLong_FromUnsignedLongLong(value);
}

/* --- arrays of tables: each table begins with its size, which is also the array's stride ------------------- */

typedef PyObject *(*reader)(const void *item, PyObject *operations);

static PyObject *list(const char *what, const void *items, uint32_t count, uint32_t most, size_t least_size,
                      reader read, PyObject *operations) {
    if (count > most) {
        return PyErr_Format(PyExc_ValueError, "%s: there are %u, and at most %u are allowed", what, count, most);
    }
    if (count != 0 && items == NULL) return refuse(what, "the count is not 0, but the array is NULL");
    if (count != 0 && (uintptr_t)items % sizeof(void *) != 0) return refuse(what, "the array is not aligned");
    PyObject *made = PyList_New(0);
    const char *at = items;
    uint32_t size = 0;
    for (uint32_t i = 0; made != NULL && i < count; i++, at += size) {
        uint32_t own;
        memcpy(&own, at, sizeof own);
        if (i == 0) size = own;
        PyObject *item = NULL;
        if (own < least_size || own > 4096 || own != size || own % sizeof(void *) != 0) {
            refuse(what, "an item has a wrong `size`; set it to the sizeof of its struct");
        } else {
            item = read(at, operations);
        }
        int kept = item != NULL && PyList_Append(made, item) == 0;
        if (item != NULL) Py_DecRef(item);
        if (!kept) {
            Py_DecRef(made);
            made = NULL;
        }
    }
    return made;
}

static PyObject *read_field(const void *item, PyObject *operations) {
    const cs_field *field = item;
    (void)operations;
    return TUPLE(text("the name of a field", field->name, 0), text("the type of a field", field->type, 0),
                 number(field->flags), bytes("the default of a field", field->fallback),
                 PyBool_FromLong(field->fallback.data != NULL));
}

static PyObject *read_kind(const void *item, PyObject *operations) {
    const cs_kind *kind = item;
    return TUPLE(text("the name of a kind", kind->name, 0), number(kind->schema),
                 list("the fields of a kind", kind->fields, kind->field_count, MAX_FIELDS, sizeof(cs_field),
                      read_field, operations),
                 PyBool_FromLong(kind->size < sizeof(cs_kind) || kind->reuse_names));
}

static PyObject *read_argument(const void *item, PyObject *operations) {
    const cs_argument *argument = item;
    (void)operations;
    return TUPLE(text("the name of an argument", argument->name, 0),
                 text("the type of an argument", argument->type, 0),
                 bytes("the default of an argument", argument->fallback),
                 PyBool_FromLong(argument->fallback.data != NULL));
}

static PyObject *read_roles(const char *const *roles) {
    PyObject *made = PyList_New(0);
    for (uint32_t i = 0; made != NULL && roles != NULL && roles[i] != NULL; i++) {
        PyObject *role = i < MAX_ROLES ? text("a role", roles[i], 0)
                                        : refuse("the roles of a method", "more than 64, or no NULL at the end");
        int kept = role != NULL && PyList_Append(made, role) == 0;
        if (role != NULL) Py_DecRef(role);
        if (!kept) {
            Py_DecRef(made);
            made = NULL;
        }
    }
    return made;
}

/* A Python function that calls `run`. Its struct method is never freed, like the library. */
static PyObject *function(const char *what, cs_run run, void *data, PyObject *operations) {
    if (run == NULL) return refuse(what, "`run` is NULL");
    struct method *method = malloc(sizeof *method);
    if (method == NULL) return PyErr_NoMemory();
    Py_IncRef(operations);
    *method = (struct method){run, data, operations};
    return method_function(method);
}

static PyObject *read_method(const void *item, PyObject *operations) {
    const cs_method *method = item;
    return TUPLE(text("the name of a method", method->name, 0), number(method->sort), number(method->flags),
                 text("the kind of a method", method->kind, 1),
                 list("the arguments of a method", method->arguments, method->argument_count, MAX_ARGUMENTS,
                      sizeof(cs_argument), read_argument, operations),
                 read_roles(method->roles), PyFloat_FromDouble(method->rate_hz),
                 bytes("`where` of a method", method->where),
                 function("a method", method->run, method->data, operations));
}

static PyObject *read_migration(const void *item, PyObject *operations) {
    const cs_migration *migration = item;
    return TUPLE(text("the kind of a migration", migration->kind, 0), number(migration->to),
                 number(migration->down),
                 function("a migration", migration->run, migration->data, operations));
}

static PyObject *read_room(const void *item, PyObject *operations) {
    const cs_room *room = item;
    (void)operations;
    return TUPLE(text("the name of a room", room->name, 0), number(room->flags));
}

PyObject *read_plugin(const cs_plugin *plugin, PyObject *operations) {
    if (plugin == NULL) {
        return refuse("connserver_plugin", "it returned NULL; if there is no reason on standard error, the plugin "
                                           "cannot work with this version of ConnServer");
    }
    if ((uintptr_t)plugin % sizeof(void *) != 0) return refuse("connserver_plugin", "the table is not aligned");
    uint32_t size;
    memcpy(&size, plugin, sizeof size);
    if (size < 3 * sizeof(uint32_t) || size > 4096) {
        return refuse("connserver_plugin", "the table has a wrong `size`");
    }
    if (plugin->abi_oldest > CS_ABI || plugin->abi < 1 || plugin->abi_oldest > plugin->abi) {
        return PyErr_Format(PyExc_ValueError, "the plugin needs ABI %u to %u, and this ConnServer has ABI %u; "
                            "build the plugin with the connserver.h of this version", plugin->abi_oldest,
                            plugin->abi, CS_ABI);
    }
    const int has_rooms = size >= sizeof(cs_plugin);
    if (size < offsetof(cs_plugin, rooms)) {
        return refuse("connserver_plugin", "the table is shorter than its ABI requires; set `size` to "
                                           "sizeof(cs_plugin)");
    }
    return TUPLE(text("the plugin's name", plugin->name, 0), text("the plugin's version", plugin->version, 0),
                 list("the plugin's kinds", plugin->kinds, plugin->kind_count, MAX_KINDS, offsetof(cs_kind, reuse_names),
                      read_kind, operations),
                 list("the plugin's methods", plugin->methods, plugin->method_count, MAX_METHODS,
                      sizeof(cs_method), read_method, operations),
                 list("the plugin's migrations", plugin->migrations, plugin->migration_count, MAX_MIGRATIONS,
                      sizeof(cs_migration), read_migration, operations),
                 list("the plugin's rooms", has_rooms ? plugin->rooms : NULL, has_rooms ? plugin->room_count : 0,
                      MAX_ROOMS, sizeof(cs_room), read_room, operations));
}
