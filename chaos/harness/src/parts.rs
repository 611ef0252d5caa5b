//! Lets a developer run some parts of a long test.

/// The parts that the environment's `variable` names, with commas between them. Without the
/// variable, all parts.
///
/// # Panics
/// When no part is left, since the test would then pass without having tested.
pub fn chosen_parts<'a, T>(variable: &str, parts: &'a [T], name: fn(&T) -> &str) -> Vec<&'a T> {
    let Ok(list) = std::env::var(variable) else {
        return parts.iter().collect();
    };
    let is_listed = |part: &&T| list.split(',').any(|listed| listed == name(part));
    let chosen: Vec<_> = parts.iter().filter(is_listed).collect();
    let names: Vec<_> = parts.iter().map(name).collect();
    assert!(!chosen.is_empty(), "{variable} names none of {names:?}");
    chosen
}
