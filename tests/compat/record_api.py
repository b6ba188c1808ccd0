#!/usr/bin/env python3
"""Extends api/*.pins from the rustdoc JSON of a release: one line of Rust per public item, which compiles only while
the item keeps its path, signature, fields, variants and traits. weir/tests/released_api.rs includes these files.

    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Z unstable-options --output-format json' cargo doc --workspace --lib --no-deps
    tests/compat/record_api.py target/doc/weir_*.json
"""

import json
import re
import sys
from pathlib import Path

UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "UnsafeUnpin", "TrivialClone", "Drop"}
PRELUDE = {"Option", "Vec", "String", "Box", "Send", "Sync", "Unpin", "Clone", "Copy", "Default", "Eq", "PartialEq", "Ord",
           "PartialOrd", "From", "Into", "Iterator", "IntoIterator", "Fn", "FnMut", "FnOnce", "Sized"}
AUTO = {"Send", "Sync", "Unpin", "std::panic::UnwindSafe", "std::panic::RefUnwindSafe"}
# One template generates the methods and traits of all messages, so those of Produce represent them.
SAME_AS_PRODUCE = re.compile(r"weir_protocol::messages::(k(?!00)\d+_\w+|\w+_records)::")
# Defining path -> shortest public path, for all crates.
PUBLIC = {}


def variant(tagged):
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


def angled(parts):
    return f"<{', '.join(parts)}>" if parts else ""


def identifier(name):
    return "r#" + name if name in ("type", "match") else name


class Crate:
    def __init__(self, file):
        doc = json.loads(Path(file).read_text())
        self.index, self.paths = ({int(k): v for k, v in doc[part].items()} for part in ("index", "paths"))
        self.name, self.exports, self.self_type = self.index[doc["root"]]["name"], {}, "Self"
        self.walk(doc["root"], self.name)
        for number, paths in self.exports.items():
            paths.sort(key=len)
            if number in self.index and number in self.paths:
                PUBLIC[tuple(self.paths[number]["path"])] = paths[0]

    def walk(self, module, prefix):
        for number in self.index[module]["inner"]["module"]["items"]:
            name = self.index[number]["name"]
            if use := self.index[number]["inner"].get("use"):
                number, name = use["id"], use["name"]
                if use["is_glob"]:
                    self.walk(number, prefix)
                    continue
            if number in self.index and "module" in self.index[number]["inner"]:
                self.walk(number, f"{prefix}::{name}")
            else:
                self.exports.setdefault(number, []).append(f"{prefix}::{name}")

    def path(self, path):
        """A type that a dependent crate cannot name becomes `_`."""
        parts = self.paths[path["id"]]["path"]
        if parts[0] in ("std", "core", "alloc"):
            module = parts[1:3] if parts[2] in ("atomic", "fd") else parts[1:2]
            name = parts[-1] if parts[-1] in PRELUDE or parts[1] == "result" else "::".join(["std", *module, parts[-1]])
        elif parts[0] == "serde_json":
            name = f"serde_json::{parts[-1]}"
        elif not (name := PUBLIC.get(tuple(parts))):
            return "_"
        kind, args = variant(path["args"] or "none")
        if kind == "parenthesized":
            return f"{name}({', '.join(map(self.type, args['inputs']))}) -> {self.type(args['output'])}"
        if kind == "none":
            return name
        return name + angled([a.get("lifetime") or (self.type(a["type"]) if "type" in a else a["const"]["expr"]) for a in args["args"]]
                             + [f"{c['name']} = {self.type(c['binding']['equality']['type'])}" for c in args["constraints"]])

    def bounds(self, bounds):
        def bound(it):
            binder = "for" + angled([p["name"] for p in it["generic_params"]]) + " " if it["generic_params"] else ""
            return binder + "?" * (it["modifier"] == "maybe") + self.path(it["trait"])
        return " + ".join(b.get("outlives") or bound(b["trait_bound"]) for b in bounds if "use" not in b)

    def type(self, tagged):
        kind, it = variant(tagged or {"tuple": []})
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive":
                return self.self_type if it == "Self" else it
            case "tuple":
                return f"({', '.join(map(self.type, it))}{',' * (len(it) == 1)})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                inner = self.type(it["type"])
                return f"&{it['lifetime'] + ' ' if it['lifetime'] else ''}{'mut ' * it['is_mutable']}{f'({inner})' if '+' in inner else inner}"
            case "impl_trait":
                return "impl " + self.bounds(it)
            case "dyn_trait":
                return "dyn " + " + ".join([self.path(t["trait"]) for t in it["traits"]] + [it["lifetime"]] * bool(it["lifetime"]))
            case "function_pointer":
                return f"fn({', '.join(self.type(t) for _, t in it['sig']['inputs'])}) -> {self.type(it['sig']['output'])}"
            case "qualified_path":
                return f"{self.type(it['self_type'])}::{it['name']}"
        raise ValueError(tagged)

    def generics(self, *levels):
        """(declaration, where clause, parameter names)"""
        declared, names, clauses = [], [], []
        for param in sorted((p for level in levels for p in level["params"]), key=lambda p: "lifetime" not in p["kind"]):
            (kind, it), name = variant(param["kind"]), param["name"]
            if not it.get("is_synthetic"):
                names.append(name)
                declared.append(f"const {name}: {self.type(it['type'])}" if kind == "const"
                                else f"{name}: {self.bounds(it['bounds'])}" if it.get("bounds") else name)
        for predicate in (p for level in levels for p in level["where_predicates"]):
            if it := predicate.get("bound_predicate"):
                clauses.append(f"{self.type(it['type'])}: {self.bounds(it['bounds'])}")
        return angled(declared), f" where {', '.join(clauses)}" if clauses else "", names

    def check(self, body, levels=(), arguments="", qualifier=""):
        declared, where, _ = self.generics(*levels)
        return f"pin!({qualifier}fn f{declared}({arguments}){where} {{ {body} }});"

    def function(self, path, it, *outer):
        inputs, output, header = it["sig"]["inputs"], it["sig"]["output"], it["header"]
        explicit = angled([n for n in self.generics(it["generics"])[2] if n[0] != "'"])
        call = f"{path}{'::' * bool(explicit)}{explicit}({', '.join(f'a{i}' for i in range(len(inputs)))}){'.await' * header['is_async']}"
        result = self.type(output)
        if result.startswith("impl ") and result.count("impl ") == 1 and not result.startswith("impl _"):
            result, call = f"&dyn {self.bounds(output['impl_trait'][:1])}", "&" + call
        return self.check(f"is::<{'_' if 'impl ' in result else result}>({call});", [*outer, it["generics"]],
                          ", ".join(f"a{i}: {self.type(t)}" for i, (_, t) in enumerate(inputs)),
                          "async " * header["is_async"] + "const " * header["is_const"])

    def fields(self, item):
        """([(name, type)], whether a dependent crate can list them all) of a struct or a variant."""
        kind, it = variant(variant(item["inner"])[1]["kind"])
        numbers = it if kind == "tuple" else it["fields"] if it else []
        hidden = None in numbers or isinstance(it, dict) and it["has_stripped_fields"] or "non_exhaustive" in item["attrs"]
        return [(identifier(self.index[n]["name"]), self.type(self.index[n]["inner"]["struct_field"])) for n in numbers if n is not None], not hidden

    def shape(self, path, item, it):
        def arm(name, part):
            fields, complete = self.fields(part)
            return f"{name} {{{', '.join(f'{n}: {t}' for n, t in fields)}}}{'' if complete else ' [..]'}"
        if "variants" in it:
            arms = [arm("It::" + self.index[v]["name"], self.index[v]) for v in it["variants"]]
            rest = "; _" * ("non_exhaustive" in item["attrs"])
        else:
            arms, rest = [arm("It", item)], ""
        declared, where, names = self.generics(it["generics"])
        return f"pin!(use {path} as It; fn f{declared}(it: &It{angled(names)}){where} {{ shape!(it: {', '.join(arms)}{rest}); }});"

    def members(self, impls):
        traits = {}
        for impl in (self.index[n]["inner"]["impl"] for n in impls):
            if impl["blanket_impl"] or impl["is_negative"]:
                continue
            self.self_type = self.type(impl["for"])
            if not impl["trait"]:
                for member in (self.index[n] for n in impl["items"]):
                    yield from self.value(f"<{self.self_type}>::{identifier(member['name'])}", member, impl["generics"])
            elif impl["trait"]["path"].split("::")[-1] not in UNSTABLE_TRAITS and not re.search(r"\b_\b", bound := self.path(impl["trait"])):
                traits.setdefault((self.self_type, *self.generics(impl["generics"])[:2]), set()).add(re.sub("&(?!')", "&'static ", bound))
        for (name, declared, where), bounds in traits.items():
            bounds = bounds - AUTO | {"Auto"} if bounds >= AUTO else bounds
            name = name.replace("'_", "'static")
            yield f"pin!(fn f{declared}(it: {name}) -> impl {' + '.join(sorted(bounds))}{where} {{ it }});"

    def value(self, path, item, *outer):
        kind, it = variant(item["inner"])
        if kind == "function":
            # A pin cannot declare an argument whose type it cannot name.
            if not any(re.search(r"(?<!')\b_\b", self.type(kind)) for _, kind in it["sig"]["inputs"]):
                yield self.function(path, it, *outer)
        elif kind in ("constant", "assoc_const", "static"):
            yield self.check(f"is::<&{self.type(it['type'])}>(&{path});", outer)

    def implementation(self, path, trait):
        """An implementation outside the crate, which a new required method would break."""
        self.self_type, members = "Self", []
        for member in (self.index[n] for n in trait["items"]):
            kind, it = variant(member["inner"])
            if kind == "function":
                declared, where, _ = self.generics(it["generics"])
                inputs = ", ".join(f"{n if n == 'self' else '_'}: {self.type(t)}" for n, t in it["sig"]["inputs"])
                result = self.type(it["sig"]["output"])
                body = "async { loop {} }" if result.startswith("impl std::future::Future") else "loop {}"
                members.append(f"fn {member['name']}{declared}({inputs}) -> {result}{where} {{ {body} }}")
            else:
                members.append(f"type {member['name']} = ();" if kind == "assoc_type" else f"const {member['name']}: {self.type(it['type'])} = loop {{}};")
        return self.check(f"#[derive(Clone, Copy, Debug, Default, PartialEq)] struct It; impl {path} for It {{ {' '.join(members)} }}")

    def pins(self):
        for number, (path, *aliases) in sorted(self.exports.items(), key=lambda export: export[1]):
            if message := next(filter(SAME_AS_PRODUCE.match, aliases), None):
                path, aliases = message, []
            yield from (f"pin!(use {alias};);" for alias in aliases)
            item = self.index.get(number)
            kind, it = variant(item["inner"] if item else "foreign")
            if kind in ("struct", "enum"):
                self.self_type = "_"
                yield self.shape(path, item, it)
                if kind == "enum" or not SAME_AS_PRODUCE.match(path):
                    yield from self.members(it["impls"])
            elif kind == "trait":
                yield self.implementation(path, it)
            else:
                yield from (item and list(self.value(path, item))) or [f"pin!(use {path};);"]


if __name__ == "__main__":
    for crate in [Crate(file) for file in sys.argv[1:]]:
        file = Path(__file__).parent / "api" / f"{crate.name}.pins"
        lines = file.read_text().splitlines() if file.exists() else ["// @generated by tests/compat/record_api.py from the released crate. Do not edit."]
        # The pins of earlier releases stay.
        file.write_text("".join(f"{line}\n" for line in dict.fromkeys([*lines, *crate.pins()])))
