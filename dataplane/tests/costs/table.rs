//! The usage patterns, and the manual's table of costs.

use quorumsql_harness::own_file;

const MANUAL: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../docs/reference/performance.md"
);

/// A way to use a database.
pub(crate) struct Pattern {
    /// The first cell of the pattern's row in the manual.
    pub(crate) name: &'static str,
    pub(crate) clients: Clients,
    /// The statements of one request. One with `$1` or `?` is sent with a parameter.
    pub(crate) request: &'static [&'static str],
}

#[derive(Clone, Copy)]
pub(crate) enum Clients {
    /// Four clients stay connected, and take turns.
    Four,
    /// Each request has a new client.
    PerRequest,
    /// Each request has a new client, for the next of [`TENANTS`] databases.
    Tenants,
}

pub(crate) const TENANTS: usize = 50;

impl Pattern {
    /// How many requests the pattern makes, one after the other.
    pub(crate) fn requests(&self) -> usize {
        match self.clients {
            Clients::Four | Clients::PerRequest => 20,
            Clients::Tenants => 2 * TENANTS,
        }
    }

    /// The database of a request, and the number of its client if that stays connected.
    pub(crate) fn client_of(&self, request: usize) -> (String, Option<usize>) {
        match self.clients {
            Clients::Four => ("demo".into(), Some(request % 4)),
            Clients::PerRequest => ("demo".into(), None),
            Clients::Tenants => (format!("t{}", request % TENANTS), None),
        }
    }
}

/// The counts of one run of a pattern.
#[derive(Debug)]
pub(crate) struct Costs {
    /// Logins of the pool.
    pub(crate) logins: usize,
    pub(crate) catalog_logins: usize,
    pub(crate) pins: usize,
    /// Statements of the node's own on the pool's connections.
    pub(crate) extra: usize,
    pub(crate) pgbouncer_logins: Option<usize>,
}

/// Fails if a pattern costs more than the table under `heading` says. Prints the measured rows.
pub(crate) fn check(heading: &str, measured: &[(&Pattern, Costs)]) {
    let manual = own_file::read_to_string(MANUAL).unwrap();
    let (_, table) = manual.split_once(heading).expect(heading);
    let mut exceeded = Vec::new();
    for (pattern, costs) in measured {
        let counts = [costs.logins, costs.catalog_logins, costs.pins, costs.extra];
        let all = counts.iter().chain(&costs.pgbouncer_logins);
        let cells: Vec<_> = all.map(usize::to_string).collect();
        println!("| {} | {} |", pattern.name, cells.join(" | "));

        let start = format!("| {} |", pattern.name);
        let row = table.lines().find_map(|line| line.strip_prefix(&start));
        let cells = row.unwrap_or_default().split('|');
        let stated: Vec<usize> = cells.flat_map(|cell| cell.trim().parse()).collect();
        // On a busy machine, a request can overtake the release of the previous one's connection,
        // and a slow run meets polls of catalogs. Each such login brings its own statements.
        let slack = match pattern.clients {
            Clients::Tenants => [TENANTS, TENANTS, 0, TENANTS],
            Clients::Four | Clients::PerRequest => [3, 1, 0, 15],
        };
        let is_within =
            |at: usize| (stated.get(at)).is_some_and(|most| counts[at] <= most + slack[at]);
        if !(0..counts.len()).all(is_within) || stated.get(4) != costs.pgbouncer_logins.as_ref() {
            exceeded.push(pattern.name);
        }
    }
    assert!(exceeded.is_empty(), "not as in the manual: {exceeded:?}");
}
