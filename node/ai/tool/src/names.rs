//! Comparing names: glob patterns, and the two spellings of a tool's name.

/// Whether `name` fits `pattern`, in which `*` is any text and `?` one character.
pub fn glob(pattern: &str, name: &str) -> bool {
    let mut pattern = pattern.chars();
    let mut name = name.chars();
    // After a mismatch only the last star needs to match more text, so the time is at most the
    // product of the two lengths.
    let mut star = None;
    loop {
        match (pattern.next(), name.clone().next()) {
            (Some('*'), _) => star = Some((pattern.clone(), name.clone())),
            (None, None) => return true,
            (Some(wanted), Some(found)) if wanted == '?' || wanted == found => {
                name.next();
            }
            _ => {
                let Some((after, rest)) = &mut star else {
                    return false;
                };
                if rest.next().is_none() {
                    return false;
                }
                (pattern, name) = (after.clone(), rest.clone());
            }
        }
    }
}

/// A tool's name with `_` for each dot. Names are compared in this form, and `/mcp` lists them so,
/// because desktop clients refuse dots.
pub fn plain_name(name: &str) -> String {
    name.replace('.', "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_and_question_marks() {
        for (pattern, name) in [
            ("*", ""),
            ("a*c", "abcbc"),
            ("?é*", "çé"),
            ("*_*_x", "a_b_c_x"),
        ] {
            assert!(glob(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [
            ("", "a"),
            ("a*c", "abcb"),
            ("?", ""),
            ("a", "A"),
            ("a*?", "a"),
        ] {
            assert!(!glob(pattern, name), "{pattern} {name}");
        }
    }
}
