"""Finds the queries to a server's catalog, statistics and settings in the product's source."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
FOLDERS = ("dataplane", "node")
# These parse or answer such queries, or send them to a proxy.
NOT_SENDERS = re.compile(
    r"tests?\b|^dataplane/(wire|policy|observe)/|^node/(admin|api|demo|documents|sql|stats|web)/|/tools/proxy/"
)
RUST_TOKEN = re.compile(
    r"""//[^\n]* | '(?:\\.|[^'\\])'
    | (?:\b(?:const|let)\ (?P<name>\w+)(?::\ &str)?\ =\s+(?:format!\(\s*)?)?
      (?P<file>include_str!\()? (?: \br(?P<marks>\#*)"(?P<raw>.*?)"(?P=marks) | "(?P<text>(?:\\.|[^"\\])*)" )""",
    re.VERBOSE | re.DOTALL,
)
SHELL_QUERY = re.compile(r"""(["'])((?:SELECT|WITH)\s(?:\\.|(?!\1).)*)\1""", re.DOTALL)
SHELL_VARIABLE = re.compile(r'\b(\w+)="(FROM [^"]*)"')
LITERAL = r'"((?:\\.|[^"\\])*)"'
STATUS_COLUMN = re.compile(rf"\((\w+)\) => \{{\s*{LITERAL}", re.DOTALL)
STATUS_CALL = re.compile(r"\b(mysql|pgsql)_status!\(([\w, ]+)\)")
CONCAT = re.compile(rf"concat!\((?:\s*{LITERAL},?)+\s*\)", re.DOTALL)
PLACEHOLDER = re.compile(r"\{\{|\}\}|\{([A-Za-z_]\w*|\d?)(?::[\w?]*)?\}")
# The parts of queries that can be run alone, by their beginnings.
FRAGMENTS = {
    r"\(SELECT .*\) AS clients$": "SELECT 1 FROM %s",
    r"FROM (pg_|information_schema)": "SELECT 1 %s",
    r"pg_\w+ WHERE ": "SELECT 1 FROM %s",
    r"(NOT )?EXISTS ?\(SELECT": "SELECT %s",
}
IS_QUERY = re.compile(r"\s*(SET [^;]*;\s*)*\(?(SELECT|WITH|SHOW|DO)\s")
OF_POSTGRESQL = re.compile(r"\bpg_|current_setting|::|^SHOW [a-z]")
OF_MYSQL = re.compile(
    r"@@|\b(information_schema|performance_schema|mysql|sys)\.|^SHOW [A-Z]"
)


def expand_macros(source):
    """Makes one string of each query that `concat!` composes of the shared status columns."""

    def columns(call):
        macro = ROOT / f"dataplane/positions/src/status/{call[1]}.rs"
        known = dict(STATUS_COLUMN.findall(macro.read_text()))
        return f'"{", ".join(known[name] for name in call[2].split(", "))}"'

    def joined(call):
        return f'"{"".join(re.findall(LITERAL, call[0], re.DOTALL))}"'

    return CONCAT.sub(joined, STATUS_CALL.sub(columns, source))


def strings(path):
    """The strings of a file, each with the name that it is given, if any."""
    source = path.read_text()
    if path.suffix == ".sh":
        yield from SHELL_VARIABLE.findall(source)
        for _, text in SHELL_QUERY.findall(source):
            yield (
                None,
                re.sub(r"\$\{(\w+)[^}]*\}|\$(\w+)", r"{\1\2}", text).replace(
                    '\\"', '"'
                ),
            )
        return
    without_tests = re.split(r"#\[cfg\(test\)\]\n.*mod \w+ \{", source)[0]
    for token in RUST_TOKEN.finditer(expand_macros(without_tests)):
        if token["file"]:
            if token["text"].endswith(".sql"):
                yield token["name"], (path.parent / token["text"]).read_text()
        elif token["raw"]:
            yield token["name"], token["raw"]
        elif token["text"]:
            text = re.sub(r"\\\n\s*", "", token["text"])
            yield (
                token["name"],
                re.sub(r"\\(.)", lambda it: it[1].replace("n", "\n"), text),
            )


def fill(text, names):
    """Replaces each placeholder by the string of that name, or else by a value that suits most types."""

    def value(found):
        if found[1] is None:
            return found[0][0]
        if found[1] in names:
            return fill(
                names[found[1]],
                {name: it for name, it in names.items() if name != found[1]},
            )
        if text[: found.start()].count("'") % 2:
            return "0" if found[1] else found[0]
        return "1" if text.endswith("LIMIT ", 0, found.start()) else "NULL"

    return PLACEHOLDER.sub(value, text)


def statements(samples):
    """Each query's file, protocol and text. `samples` replaces pieces that the product computes."""
    paths = [
        it
        for folder in FOLDERS
        for kind in ("*.rs", "*.sh")
        for it in (ROOT / folder).rglob(kind)
    ]
    files = sorted(str(path.relative_to(ROOT)) for path in paths)
    found = {
        file: list(strings(ROOT / file))
        for file in files
        if not NOT_SENDERS.search(file)
    }
    constants = {
        name: text
        for own in found.values()
        for name, text in own
        if name and name.isupper()
    }
    for file, own in found.items():
        names = constants | {
            name: text for name, text in own if name and name.isupper()
        }
        for name, template in own:
            text = template
            for piece, sample in samples.items():
                text = text.replace(piece, sample)
            sql = re.sub(r"(?m)^\s*--.*\n", "", fill(text, names))
            if name:
                names[name] = text
            for beginning, whole in FRAGMENTS.items():
                if re.match(beginning, sql):
                    sql = whole % sql
            if IS_QUERY.match(sql) and (
                OF_POSTGRESQL.search(sql) or OF_MYSQL.search(sql)
            ):
                yield file, "pgsql" if OF_POSTGRESQL.search(sql) else "mysql", sql
