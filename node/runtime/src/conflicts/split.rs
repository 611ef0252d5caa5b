//! Finds the settings that defeat a rule of `ctl setup --split`.

use super::{Conflict, DOMAIN_TABLES, MAX_RULES, RULES, Tables, VARIABLES};
use crate::row::Row;
use crate::variable_map::prefix;

/// Marks the rule of a split, so that it is recognized even after the operator has edited it.
pub const SPLIT_COMMENT: &str = "ctl setup --split";

/// The columns of a query rule that bear on a split.
struct Rule {
    id: i64,
    is_split: bool,
    is_active: bool,
    ends_evaluation: bool,
    /// Empty for all users.
    user: String,
    destination: Option<u32>,
    /// The rule matches all statements, or all reads.
    is_general: bool,
}

impl Rule {
    fn read(row: Row<'_>) -> Option<Self> {
        let text = |column| row.optional_text(column).ok().flatten().unwrap_or_default();
        let matches_all = |column| {
            let pattern = text(column);
            let pattern = pattern.trim_matches(['^', '.', '*', '+', '$', ' ']);
            pattern.is_empty() || pattern.eq_ignore_ascii_case("SELECT")
        };
        let criteria = [
            "match_digest",
            "match_pattern",
            "digest",
            "client_addr",
            "proxy_port",
        ];
        Some(Self {
            id: row.number("rule_id").ok()?,
            is_split: text("comment") == SPLIT_COMMENT,
            is_active: row.flag("active").ok()?,
            ends_evaluation: row.flag("apply").ok()?,
            user: text("username"),
            destination: row.optional_number("destination_hostgroup").ok()?,
            is_general: criteria.into_iter().all(matches_all),
        })
    }

    /// Whether the later rule `split` takes the reads that this rule sends elsewhere. A general rule
    /// for a writer only says where statements go by default.
    fn is_overridden_by(&self, split: &Self, pairs: &[[u32; 2]]) -> bool {
        let Some(destination) = self.destination else {
            return false;
        };
        let is_default = self.is_general && pairs.iter().any(|[writer, _]| *writer == destination);
        self.is_active
            && !self.ends_evaluation
            && !self.is_split
            && !is_default
            && (self.user.is_empty() || self.user == split.user)
            && self.id < split.id
            && self.destination != split.destination
    }
}

pub(super) fn find(tables: Tables<'_>, is_loaded: impl Fn(&str) -> bool) -> Vec<Conflict> {
    if !is_loaded(RULES) && !is_loaded(VARIABLES) {
        return Vec::new();
    }
    let rules = tables.rows(RULES, "query_rules", Rule::read);
    let splits = rules.iter().filter(|rule| rule.is_split);
    let splits: Vec<_> = splits.take(MAX_RULES).collect();
    let mut found = Vec::new();
    if splits.iter().any(|split| split.is_active) {
        found.extend(of_variables(tables, &splits));
    }
    if !splits.is_empty() && is_loaded(RULES) {
        let pairs = tables.pairs(&DOMAIN_TABLES);
        for split in splits {
            found.extend(of_rules(tables, split, &rules, &pairs));
        }
    }
    found
}

fn of_variables(tables: Tables<'_>, splits: &[&Rule]) -> Vec<Conflict> {
    let name = prefix(tables.protocol);
    let variables = tables.variables();
    let variables = variables.of(tables.protocol);
    let mut found = Vec::new();
    let guard = variables.text("routing_guard").unwrap_or("redirect");
    if guard != "redirect" {
        let message = format!(
            "{name}-routing_guard is {guard}, so the split would not keep locking reads on the primary"
        );
        let statement = format!("SET {name}-routing_guard = 'redirect'");
        found.push(Conflict::new(message, tables.advise(VARIABLES, &statement)).into_error());
    }
    let has_split = |[_, reader]: &[u32; 2]| {
        let is_to_reader = |split: &&Rule| split.is_active && split.destination == Some(*reader);
        splits.iter().any(is_to_reader)
    };
    let variable = "monitor_writer_is_also_reader";
    let pairs = tables.pairs(&["replication_hostgroups"]);
    if variables.flag(variable, true) && pairs.iter().any(has_split) {
        let message = format!("{name}-{variable} is true, so many reads stay on the primary");
        let statement = format!("SET {name}-{variable} = false");
        found.push(Conflict::new(message, tables.advise(VARIABLES, &statement)));
    }
    found
}

fn of_rules(tables: Tables<'_>, split: &Rule, rules: &[Rule], pairs: &[[u32; 2]]) -> Vec<Conflict> {
    let Rule { id, user, .. } = split;
    let switch_on = |column: &str, rule: i64| {
        let name = prefix(tables.protocol);
        let statement =
            format!("UPDATE {name}_query_rules SET {column} = 1 WHERE rule_id = {rule}");
        tables.advise(RULES, &statement)
    };
    if !split.is_active {
        let message = format!("rule {id}, which splits the reads of {user}, is not active");
        return vec![Conflict::new(message, switch_on("active", *id))];
    }
    let describe = |other: &Rule| {
        let message = format!(
            "rule {id} overrides the hostgroup of rule {} for reads of {user}",
            other.id
        );
        Conflict::new(message, switch_on("apply", other.id))
    };
    let overridden = rules
        .iter()
        .filter(|other| other.is_overridden_by(split, pairs));
    overridden.take(MAX_RULES).map(describe).collect()
}
