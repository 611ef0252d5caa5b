//! Reads the documentation comments of a struct or of a `words!` enum from its source file, as
//! rustfmt lays it out.

/// A struct or an enum.
pub(super) struct Item {
    pub(super) comment: String,
    pub(super) members: Vec<Member>,
}

/// A field or a variant.
pub(super) struct Member {
    /// The name that users see: a field's name, or a variant's word.
    pub(super) name: String,
    pub(super) comment: String,
}

/// The item `name` in `source`, without the fields that serde skips.
pub(super) fn item(source: &str, name: &str) -> Item {
    let opening = format!(" {name} {{");
    let mut lines = source.lines();
    let mut head = Vec::new();
    for line in lines.by_ref() {
        if line.ends_with(&opening) && !line.starts_with("impl") {
            break;
        }
        head.push(line.trim());
        if !is_annotation(line.trim()) {
            head.clear();
        }
    }

    let mut members = Vec::new();
    let mut annotations = Vec::new();
    for line in lines.map(str::trim).take_while(|line| *line != "}") {
        if is_annotation(line) {
            annotations.push(line);
            continue;
        }
        if !annotations.contains(&"#[serde(skip)]") {
            members.push(Member {
                name: member_name(line).into(),
                comment: text(&annotations, "///"),
            });
        }
        annotations.clear();
    }
    assert!(!members.is_empty(), "{name} was not found");
    Item {
        comment: text(&head, "///"),
        members,
    }
}

fn is_annotation(line: &str) -> bool {
    line.starts_with("///") || line.starts_with("#[")
}

/// The name in `pub name: Type,` or in `Variant = "name",`.
fn member_name(line: &str) -> &str {
    let name = match line.split_once(": ") {
        Some((field, _)) => field.rsplit(' ').next(),
        None => line.split('"').nth(1),
    };
    name.expect(line)
}

/// Joins the lines that begin with `marker` into paragraphs.
pub(super) fn text(lines: &[&str], marker: &str) -> String {
    let comments = lines.iter().filter_map(|line| line.strip_prefix(marker));
    let comments: Vec<_> = comments.map(str::trim).collect();
    let paragraphs = comments.split(|line| line.is_empty());
    Vec::from_iter(paragraphs.map(|lines| lines.join(" "))).join("\n\n")
}
