// Part of connserver.hpp: objects, references to them, refusals and results.
//
// Invariant: no change of an object is missed. `Held` keeps the packed fields of each object that a call has
// loaded, and finds the changed ones by comparing them when the call ends.
#ifndef CONNSERVER_OBJECTS_HPP
#define CONNSERVER_OBJECTS_HPP

#include <cstdio>

#include "connserver_values.hpp"

namespace cs {

/// Throw this to refuse a request. `code` is defined by the plugin: "topic.reason".
class Refused : public std::exception {
public:
    explicit Refused(std::string code, std::string reason = "") : code(std::move(code)), reason(std::move(reason)) {}
    const char *what() const noexcept override { return code.c_str(); }
    std::string code, reason;
};

/// A host function failed, and the call fails with its error. Do not catch this exception.
struct HostFailed : std::exception {
    const char *what() const noexcept override { return "a host function failed"; }
};

/// The base class of kinds. Declare the static members `kind` and, if it is not 1, `schema`, and list the
/// stored fields:
///     template <class F> void fields(F &field) { field("zone", zone); field("x", x, cs::transient); }
struct Object {
    static constexpr const char *kind = "";
    static constexpr std::uint32_t schema = 1;
    /// Whether a new object can have a deleted one's name; see docs/reference/objects.md#deleted-names.
    static constexpr bool reuse_names = false;
    /// The 64-bit id, and the name whose hash it is: the login name for a user object; "" without a name.
    std::uint64_t oid = 0;
    std::string named;
    template <class F> void fields(F &) {}
};

constexpr std::uint32_t transient = CS_TRANSIENT, indexed = CS_INDEX, unique = CS_UNIQUE;
/// A field without a default, which must be given when an object is created.
constexpr std::uint32_t required = 1u << 31;

/// A reference to an object in any partition: its id. `named`: the name whose hash is the id, if known;
/// Context::call needs it to create a missing object.
template <class K = Object> struct Ref {
    std::uint64_t oid = 0;
    std::string named;
    Ref() = default;
    explicit Ref(std::uint64_t oid, std::string named = "") : oid(oid), named(std::move(named)) {}
    Ref(const K &object) : oid(object.oid) {}
    template <class L, class = std::enable_if_t<std::is_same_v<K, Object> && !std::is_same_v<L, Object>>>
    Ref(const Ref<L> &other) : oid(other.oid), named(other.named) {}
    bool operator==(const Ref &other) const { return oid == other.oid; }
    std::string text() const {
        char digits[17];
        std::snprintf(digits, sizeof digits, "%016llx", static_cast<unsigned long long>(oid));
        return digits;
    }
};

template <class K> struct Type<Ref<K>> {
    static std::string word() { return "reference"; }
    static void write(Writer &writer, const Ref<K> &value) { writer.text(value.text()); }
    static Ref<K> read(Reader &reader) {
        const auto text = reader.text();
        std::uint64_t oid = 0;
        if (text.size() != 16) throw BadValue("expected a reference as 16 hex digits");
        for (const char digit : text) {
            const char *digits = "0123456789abcdef";
            const auto *found = digit ? std::strchr(digits, digit) : nullptr;
            if (found == nullptr) throw BadValue("expected a reference as 16 hex digits");
            oid = oid << 4 | static_cast<std::uint64_t>(found - digits);
        }
        return Ref<K>(oid);
    }
};

/// The pending result of a call. Return it from a method to send the result to the client.
struct Reply {
    std::uint32_t call;
};

/// The result of a call, passed to its `then`. Return it to send the same reply as the called method.
struct Result {
    bool ok = false;
    Value value;
    std::string error, reason, code;
};

template <> struct Type<Result> {
    static Result read(Reader &reader) {
        Result result;
        for (auto left = reader.map(); left > 0; --left) {
            const auto name = reader.text();
            if (name == "ok") result.ok = reader.boolean();
            else if (name == "value") result.value = reader.value();
            else if (name == "error") result.error = Type<std::string>::read(reader);
            else if (name == "reason") result.reason = Type<std::string>::read(reader);
            else if (name == "code") result.code = Type<std::optional<std::string>>::read(reader).value_or("");
            else reader.skip();
        }
        return result;
    }
};

inline cs_view view(std::string_view text) { return {text.data(), text.size()}; }
inline std::string_view text(cs_view view) { return {static_cast<const char *>(view.data), view.size}; }

// --- objects of a call ------------------------------------------------------------------------------------

/// An object that a call has loaded, with its packed fields at that time.
class Held {
public:
    virtual ~Held() = default;
    virtual Object &object() = 0;
    virtual const char *kind() const = 0;
    /// Append each field to `writer`, and its end and name to the lists.
    virtual void pack(Writer &writer, std::vector<std::size_t> &ends, std::vector<const char *> &names) = 0;
    void remember() {
        Writer writer;
        writer.out.reserve(64);
        ends_.clear();
        names_.clear();
        pack(writer, ends_, names_);
        before_ = std::move(writer.out);
    }
    /// Append [oid, {changed fields}] to `writer`; returns false if nothing changed.
    bool changes(Writer &writer) {
        Writer now, changed;
        std::vector<std::size_t> ends;
        std::vector<const char *> names;
        now.out.reserve(before_.size() + 16);
        ends.reserve(ends_.size());
        names.reserve(ends_.size());
        pack(now, ends, names);
        if (now.out == before_) return false;
        std::size_t count = 0;
        for (std::size_t i = 0; i < ends.size(); ++i) {
            const auto old = part(before_, ends_, i), fresh = part(now.out, ends, i);
            if (old == fresh) continue;
            changed.text(names[i]);
            changed.out.append(fresh);
            ++count;
        }
        writer.array(2);
        writer.natural(object().oid);
        writer.map(count);
        writer.out.append(changed.out);
        before_ = std::move(now.out);
        ends_ = std::move(ends);
        return true;
    }

private:
    static std::string_view part(const std::string &all, const std::vector<std::size_t> &ends, std::size_t i) {
        const auto begin = i == 0 ? 0 : ends[i - 1];
        return std::string_view(all).substr(begin, ends[i] - begin);
    }
    std::string before_;
    std::vector<std::size_t> ends_;
    std::vector<const char *> names_;
};

template <class K> class HeldAs final : public Held {
public:
    K one;
    Object &object() override { return one; }
    const char *kind() const override { return K::kind; }
    void pack(Writer &writer, std::vector<std::size_t> &ends, std::vector<const char *> &names) override {
        auto field = [&](const char *name, auto &value, std::uint32_t = 0) {
            Type<std::decay_t<decltype(value)>>::write(writer, value);
            ends.push_back(writer.out.size());
            names.push_back(name);
        };
        one.fields(field);
    }
    void unpack(Reader &reader) {
        for (auto left = reader.map(); left > 0; --left) {
            const auto key = reader.text();
            bool known = false;
            auto field = [&](const char *name, auto &value, std::uint32_t = 0) {
                if (known || key != name) return;
                value = Type<std::decay_t<decltype(value)>>::read(reader);
                known = true;
            };
            one.fields(field);
            if (!known) reader.skip();
        }
    }
};

}  // namespace cs

#endif
