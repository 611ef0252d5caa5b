//! Names and definitions that are written once for both protocols.

use quorumsql_config::Protocol;

/// Replaces each `{for MySQL|for PostgreSQL}` by the protocol's part.
pub fn spell(template: &str, protocol: Protocol) -> String {
    let choose = |(at, part): (usize, _)| {
        if at % 2 == 0 {
            Some(part)
        } else {
            str::split(part, '|').nth(protocol.index())
        }
    };
    template
        .split(['{', '}'])
        .enumerate()
        .filter_map(choose)
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::PROTOCOLS;

    #[test]
    fn each_protocol_gets_its_part() {
        for (template, expected) in [
            ("a", ["a", "a"]),
            ("{a|}", ["a", ""]),
            ("a{b|c}d{|e}", ["abd", "acde"]),
        ] {
            assert_eq!(
                PROTOCOLS.map(|protocol| super::spell(template, protocol)),
                expected
            );
        }
    }
}
