//! Reads the texts that users see: string literals, help, the console's scripts and the manual.

use std::path::Path;
use std::sync::LazyLock;

use quorumsql_host::own_file;
use regex::Regex;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const SOURCES: [&str; 14] = [
    "CHANGELOG.md",
    "dataplane",
    "deploy/grafana",
    "deploy/prometheus",
    "docs",
    "node",
    "proto/proto/admin.proto",
    "proto/proto/config.proto",
    "proto/proto/setup.proto",
    "proto/proto/traffic.proto",
    "proto/src",
    "raft",
    "README.md",
    "SECURITY.md",
];

/// A piece of text. In code, a command or statement reaches to the end of the text; in prose, other
/// words may follow.
pub(super) struct Passage {
    pub(super) text: String,
    pub(super) is_code: bool,
}

pub(super) fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a valid pattern")
}

/// Reads a file of the repository.
pub(super) fn read(file: &str) -> String {
    own_file::read_to_string(Path::new(ROOT).join(file)).expect(file)
}

/// All passages, each with the name of its file.
pub(super) fn all() -> Vec<(String, Passage)> {
    let mut pending = SOURCES.map(String::from).to_vec();
    let mut all = Vec::new();
    while let Some(path) = pending.pop() {
        let name = path.rsplit('/').next().unwrap_or_default();
        if ["tests", "tests.rs", "node_modules"].contains(&name) {
            continue;
        }
        if let Ok(entries) = std::fs::read_dir(Path::new(ROOT).join(&path)) {
            let names = entries.flatten().map(|entry| entry.file_name());
            pending.extend(names.map(|name| format!("{path}/{}", name.to_string_lossy())));
            continue;
        }
        let passages = match name.rsplit('.').next() {
            Some("md") => of_markdown(&read(&path)),
            Some("rs") => of_rust(&read(&path)),
            Some("js" | "json") => of_script(&read(&path)),
            Some("proto" | "yml") => read(&path).lines().flat_map(of_prose).collect(),
            _ => Vec::new(),
        };
        all.extend(passages.into_iter().map(|passage| (path.clone(), passage)));
    }
    all
}

/// Splits a text at its backticks.
pub(super) fn of_prose(text: &str) -> Vec<Passage> {
    let passage = |(at, text): (usize, &str)| Passage {
        text: text.into(),
        is_code: at % 2 == 1,
    };
    text.split('`').enumerate().map(passage).collect()
}

fn of_markdown(page: &str) -> Vec<Passage> {
    let mut all = Vec::new();
    for (at, part) in page.replace("\\\n", " ").split("```").enumerate() {
        let (language, block) = part.split_once('\n').unwrap_or_default();
        let lines: Vec<_> = match language {
            _ if at % 2 == 0 => {
                all.extend(part.replace("\\|", "|").lines().flat_map(of_prose));
                continue;
            }
            "sh" | "sql" => block.lines().collect(),
            "console" => block
                .lines()
                .filter_map(|it| it.strip_prefix("$ "))
                .collect(),
            _ => continue,
        };
        for line in lines {
            let (code, comment) = (line.split_once("-- ").filter(|_| language == "sql"))
                .or_else(|| line.split_once("# "))
                .unwrap_or((line, ""));
            all.push(Passage {
                text: code.trim().into(),
                is_code: true,
            });
            all.extend(of_prose(comment));
        }
    }
    all
}

fn of_rust(source: &str) -> Vec<Passage> {
    static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
        regex(r##"(?s)//[^\n]*|'(?:\\.|[^'\\])'|r#"(.*?)"#|"((?:\\.|[^"\\])*)""##)
    });
    static CONTINUATION: LazyLock<Regex> = LazyLock::new(|| regex(r"\\\n\s*"));
    let source = source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();
    // clap turns documentation comments into help texts.
    let has_help = source.contains("clap::");
    let text = |token: regex::Captures<'_>| match token.get(1).or_else(|| token.get(2)) {
        Some(literal) => {
            let joined = CONTINUATION.replace_all(literal.as_str(), "");
            Some(
                joined
                    .replace("\\n", "\n")
                    .replace("\\\"", "\"")
                    .replace("{{", "{")
                    .replace("}}", "}"),
            )
        }
        None => (has_help && token[0].starts_with("///")).then(|| token[0].to_owned()),
    };
    let texts = TOKEN.captures_iter(source).filter_map(text);
    texts.flat_map(|text| of_prose(&text)).collect()
}

fn of_script(source: &str) -> Vec<Passage> {
    static TOKEN: LazyLock<Regex> =
        LazyLock::new(|| regex(r#"(?s)//[^\n]*|/\*.*?\*/|"((?:\\.|[^"\\\n])*)"|`([^`]*)`"#));
    let tokens = TOKEN.captures_iter(source);
    let literals = tokens.filter_map(|token| token.get(1).or_else(|| token.get(2)));
    literals
        .flat_map(|it| of_prose(&it.as_str().replace("${", "{")))
        .collect()
}

/// The texts that a synopsis stands for, by its `[optional]` parts and `{one | other}` choices.
pub(super) fn variants(text: &str) -> Vec<String> {
    static CHOICE: LazyLock<Regex> =
        LazyLock::new(|| regex(r" (?:\[((?:--|[A-Z]|name)[^\[\]{}]*)\]|\{([^{}]* \| [^{}]*)\})"));
    /// A usage text lists many statements, whose choices must not be multiplied.
    const MAX_CHOICES: usize = 6;
    let Some(choice) = CHOICE.captures(text) else {
        return vec![text.into()];
    };
    let whole = choice.get(0).expect("the match");
    let is_optional = choice.get(1).is_some();
    let inside = choice
        .get(1)
        .or_else(|| choice.get(2))
        .expect("one of the groups");
    let options = inside.as_str().split('|').chain(is_optional.then_some(""));
    let is_long = CHOICE.find_iter(text).count() > MAX_CHOICES;
    let before = &text[..whole.start()];
    let after = &text[whole.end()..];
    (options.take(if is_long { 1 } else { usize::MAX }))
        .flat_map(|option| variants(&format!("{before} {}{after}", option.trim())))
        .collect()
}
