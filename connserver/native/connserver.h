/* connserver.h: the C interface between a ConnServer worker and a plugin in C, Rust, Zig or the like.
 *
 * A plugin is a shared library that exports one function, `connserver_plugin`. The function gets a table of
 * the host's functions, and returns a table that declares the plugin's kinds and methods. The worker then calls
 * the methods, and they call the host. This header is C11 and needs no other one. For C++, include
 * connserver.hpp instead.
 *
 * Rules:
 *   - Values are passed as MessagePack: nil, booleans, integers within +-(2^53-1), float64, UTF-8 strings,
 *     bytes, arrays, and maps with string keys. Extension types are refused.
 *   - A method call is one transaction over one partition. If it returns anything but CS_OK, or if a host
 *     function failed during the call, its changes and messages are discarded.
 *   - After a host function has failed, all others return CS_FAILED for the rest of the call, and the
 *     call fails with the first error, whatever the method returns.
 *   - A cs_context is valid only on the thread of its call, and until the call returns. The same holds for
 *     views that the host returns and for memory from `alloc`. The plugin's tables, and everything that they
 *     point to, must stay valid until the process ends.
 *   - A method must not let an exception or a longjmp pass to its caller.
 *   - Every table begins with its size, so that later versions can add members at the end. Set a table to
 *     zeros before you fill it in.
 */
#ifndef CONNSERVER_H
#define CONNSERVER_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define CS_ABI 1u

#if defined(__GNUC__)
#define CS_EXPORT __attribute__((visibility("default")))
#else
#define CS_EXPORT
#endif

/* --- values ------------------------------------------------------------------------------------------- */

/* Bytes that the receiver must not free. Strings are UTF-8 and need not be NUL-terminated. */
typedef struct cs_view {
    const void *data;
    size_t size;
} cs_view;

typedef struct cs_context cs_context;

/* Return values of methods and of the host's functions. */
enum {
    CS_OK = 0,
    CS_NONE = 1,    /* from `get`: the object does not exist; not an error */
    CS_REFUSED = 2, /* from a method: the request is refused; call `refuse` first */
    CS_FAILED = 3   /* from a method: it failed; call `fail` first. From the host: return at once */
};

enum { CS_DEBUG = 0, CS_INFO = 1, CS_WARNING = 2, CS_ERROR = 3 };

/* An object, as `get` returns it. `named`: the name whose hash is its id, or empty. `fields`: a map. */
typedef struct cs_object {
    uint64_t oid;
    cs_view kind;
    cs_view named;
    cs_view fields;
} cs_object;

/* Information about a call, as `about` returns them. Set `size` to sizeof(cs_about) first. */
typedef struct cs_about {
    uint32_t size;
    uint32_t partition;
    double now;        /* the time in Unix seconds, by the cluster's clock */
    double dt;         /* CS_EVERY: seconds since the previous tick; else 0 */
    uint64_t user;     /* the user object of the calling client; 0 without a client, for example in a timer */
    uint64_t session;  /* the session of the calling client, or 0 */
    cs_view user_name;
    cs_view roles;     /* an array of strings */
} cs_about;

/* --- functions of the host ------------------------------------------------------------------------------ */

/* Every function returns CS_OK or CS_FAILED, `get` also CS_NONE. Object ids are nonzero 64-bit integers. */
typedef struct cs_host {
    uint32_t size;
    uint32_t abi;

    /* objects of this partition */
    int32_t (*get)(cs_context *context, uint64_t oid, cs_object *object);
    /* Change these fields of an object; the others stay as they are. */
    int32_t (*put)(cs_context *context, uint64_t oid, cs_view fields);
    /* Create an object. Its id is new if `name` is empty, else the hash of its kind and name. */
    int32_t (*create)(cs_context *context, cs_view kind, cs_view name, cs_view fields, uint64_t *oid);
    int32_t (*remove)(cs_context *context, uint64_t oid);

    /* batch operations, for example in a periodic method */
    /* Get the objects of a kind whose fields have the values in `match` (a map, or empty).
     * `objects`: an array of [oid, name, fields]. */
    int32_t (*where)(cs_context *context, cs_view kind, cs_view match, cs_view *objects);
    /* Like `put` for each object. `objects`: an array of [oid, fields]. */
    int32_t (*put_many)(cs_context *context, cs_view objects);

    /* Get the id of the object of this kind and name, and of the user with this login name. */
    int32_t (*named)(cs_context *context, cs_view kind, cs_view name, uint64_t *oid);
    int32_t (*user)(cs_context *context, cs_view name, uint64_t *oid);

    /* the reply to the caller; the last one that was set is sent */
    int32_t (*reply)(cs_context *context, cs_view fields);
    /* Reply with the result of a call that was made with `call`. */
    int32_t (*reply_of_call)(cs_context *context, uint32_t call);
    /* In a method with CS_RESULT: reply with that result, also if it is an error. */
    int32_t (*reply_of_result)(cs_context *context);
    /* Set the reason of a refusal; then return CS_REFUSED. `code` is defined by the plugin: "topic.reason". */
    int32_t (*refuse)(cs_context *context, cs_view code, cs_view reason);
    /* Set an error message for the operator; then return CS_FAILED. */
    int32_t (*fail)(cs_context *context, cs_view text);

    /* effects, which happen after the call has succeeded */
    /* Call an internal method ("plugin.name") exactly once on an object of any partition. `name`: the name
     * whose hash is its id, if the method can create it (CS_CREATE); else empty. `then`: an internal method
     * with CS_RESULT that runs on `me` afterwards, or empty. `arguments`: a map. `call` (can be NULL): gets a
     * number for reply_of_call. */
    int32_t (*call)(cs_context *context, uint64_t target, cs_view name, cs_view method, cs_view arguments,
                    cs_view then, uint32_t *call);
    /* Send an event to all sessions of a user. */
    int32_t (*tell)(cs_context *context, uint64_t user, cs_view event, cs_view fields);
    /* Send the event room.message to all members of a room. */
    int32_t (*room_send)(cs_context *context, cs_view room, cs_view fields);
    /* Set a volatile value of the calling user in a room. `value`: nil removes it. `at`: its position as two
     * numbers, or NULL. */
    int32_t (*room_update)(cs_context *context, cs_view room, cs_view key, cs_view value, const double *at);
    int32_t (*room_join)(cs_context *context, cs_view room, uint64_t user);
    int32_t (*room_leave)(cs_context *context, cs_view room, uint64_t user);
    /* Set a timer on an object of this partition; it replaces the object's timer of the same name, and
     * survives failovers. `arguments`: a map. */
    int32_t (*timer_set)(cs_context *context, uint64_t oid, cs_view name, cs_view method, double after_s,
                         cs_view arguments);
    int32_t (*timer_cancel)(cs_context *context, uint64_t oid, cs_view name);

    /* other functions */
    /* Write a line to the log at once, even if the call fails later. `facts`: a map, or empty. */
    int32_t (*log)(cs_context *context, int32_t level, cs_view text, cs_view facts);
    int32_t (*about)(cs_context *context, cs_about *about);
    /* Get a random number from 0 to 1. The sequence is reproducible in tests. */
    int32_t (*random)(cs_context *context, double *number);
    /* Memory that is freed when the call ends; at most 64 MiB per call. If it fails, it returns NULL, and the
     * call fails. */
    void *(*alloc)(cs_context *context, size_t size);

    /* Added in later versions. Check this table's `size` before calling them. */
    /* Set the calling session's area of interest: it receives positioned volatile values only within `radius`
     * of `center` (two numbers). NULL removes the limit. Fails unless a client called the method. */
    int32_t (*view_set)(cs_context *context, const double *center, double radius);
} cs_host;

/* --- declarations of a plugin --------------------------------------------------------------------------- */

/* The `type` of a field or argument is one of: text, integer, number, boolean, bytes, reference, any,
 * "list of T", "map of T", "T or null". The value of a reference is a string of 16 hex digits. */

enum {
    CS_TRANSIENT = 1, /* not logged on every change: cheap, but up to half a second stale after a failover */
    CS_INDEX = 2,     /* indexed for `where` */
    CS_UNIQUE = 4     /* unique among the objects of this kind in a partition */
};

typedef struct cs_field {
    uint32_t size;
    uint32_t flags;
    const char *name;
    const char *type;
    cs_view fallback; /* the default, one value; data NULL: the field is required */
} cs_field;

typedef struct cs_kind {
    uint32_t size;
    uint32_t schema; /* the version of the fields, from 1; raise it when they change, and add a cs_migration */
    const char *name;
    const cs_field *fields;
    uint32_t field_count;
    uint32_t reserved;
    uint64_t reuse_names; /* 1: a new object can have a deleted one's name; also if `size` ends before this */
} cs_kind;

typedef struct cs_argument {
    uint32_t size;
    uint32_t reserved;
    const char *name;
    const char *type;
    cs_view fallback; /* the default, one value; data NULL: the argument and all before it are required */
} cs_argument;

enum {
    CS_CLIENT = 1,    /* called by clients; its name is "topic.action" */
    CS_INTERNAL = 2,  /* called by plugins and timers; its name has no dot, and callers use "plugin.name" */
    CS_EVERY = 3,     /* runs periodically in each partition that has objects of `kind`; `me` is 0 */
    CS_ON_JOIN = 4,   /* runs on the user object after a session of the user began */
    CS_ON_LEAVE = 5,  /* runs on the user object when a session ends; CS_ON_EXPIRE replaces it for an expiry */
    CS_ON_EXPIRE = 6  /* runs on the user object after a lost session was not resumed in time */
};

enum {
    CS_CREATE = 1, /* CS_INTERNAL: creates the named object that it is called on, if that does not exist */
    CS_RESULT = 2  /* CS_INTERNAL: can be used as `then`. After its arguments it gets the result of the call, a
                      map {ok, value, error, reason, code} */
};

/* The function of a method. `me`: the id of the object it runs on. `arguments`: an array in declared order. */
typedef int32_t (*cs_run)(void *data, cs_context *context, uint64_t me, cs_view arguments);

typedef struct cs_method {
    uint32_t size;
    uint32_t sort;    /* CS_CLIENT … CS_ON_EXPIRE */
    uint32_t flags;
    uint32_t argument_count;
    const char *name;
    const char *kind; /* the kind of `me`, or NULL: any. CS_EVERY: runs in partitions with objects of this kind,
                         or NULL: of any kind of the plugin */
    const cs_argument *arguments;
    const char *const *roles; /* CS_CLIENT: the client needs one of them; ends with NULL. NULL: needs none */
    double rate_hz;   /* CS_CLIENT: rate limit per user, 0 for none. CS_EVERY: the tick rate */
    cs_view where;    /* CS_EVERY: only objects with these indexed fields count; a map, or empty */
    cs_run run;
    void *data;       /* passed to `run` */
} cs_method;

/* Converts an object's fields from schema to-1 to schema `to`, or from to+1 if `down` is 1. `run` gets the
 * array [fields] and must pass the new fields to `reply`. The only host functions it may call are `reply`,
 * `fail` and `alloc`. */
typedef struct cs_migration {
    uint32_t size;
    uint32_t to;
    uint32_t down;
    uint32_t reserved;
    const char *kind;
    cs_run run;
    void *data;
} cs_migration;

enum {
    CS_CLOSED = 1 /* clients cannot join by themselves; `room_join` lets a user in */
};

/* A kind of room in which only plugins can send and update. The rooms "arena" and "arena:…" are of the
 * kind "arena". */
typedef struct cs_room {
    uint32_t size;
    uint32_t flags;
    const char *name; /* unique among the plugin's room kinds and object kinds */
} cs_room;

typedef struct cs_plugin {
    uint32_t size;
    uint32_t abi;        /* CS_ABI of the header it was built with */
    uint32_t abi_oldest; /* the lowest CS_ABI of a host that the plugin supports */
    uint32_t kind_count;
    uint32_t method_count;
    uint32_t migration_count;
    const char *name;    /* must match plugin.toml */
    const char *version; /* must match plugin.toml */
    const cs_kind *kinds;
    const cs_method *methods;
    const cs_migration *migrations;

    /* Added in later versions. The host reads them only if `size` includes them. */
    const cs_room *rooms;
    uint32_t room_count;
    uint32_t reserved;
} cs_plugin;

/* The function that a plugin must export. It returns NULL if it cannot work with this host. */
CS_EXPORT const cs_plugin *connserver_plugin(const cs_host *host);

#ifdef __cplusplus
}
#endif

#endif
