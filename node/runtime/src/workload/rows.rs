//! Parses the active rows of the four `workload_*` tables. Every error names the row and the
//! column.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::workload::{
    Allowance, Breaker, Class, Fallback, Limit, OverAction, Route, Scope, Tenant, WorkloadConfig,
};
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_store::command::TableRows;

use crate::row::{Row, each};
use crate::rows::parse_digest;
use crate::variable_map::prefix;

pub(super) const ROUTES: &str = "workload_routes";
pub(super) const LIMITS: &str = "workload_limits";
pub(super) const TENANTS: &str = "workload_tenants";
pub(super) const BREAKERS: &str = "workload_breakers";

/// The longest name or pattern. Names appear in error messages and in metric labels.
const MAX_NAME: usize = 255;

/// Parses the rows of `protocol`; `None` if the protocol has no active row.
pub(crate) fn parse(
    tables: &[TableRows],
    protocol: Protocol,
) -> Result<Option<Arc<WorkloadConfig>>, String> {
    let config = WorkloadConfig {
        routes: active(tables, ROUTES, protocol, route)?,
        limits: active(tables, LIMITS, protocol, limit)?,
        tenants: active(tables, TENANTS, protocol, tenant)?,
        breakers: active(tables, BREAKERS, protocol, breaker)?,
    };
    Ok((config != WorkloadConfig::default()).then(|| Arc::new(config)))
}

/// Parses the active rows that a protocol has in the table `name`.
pub(super) fn active<T>(
    tables: &[TableRows],
    name: &str,
    protocol: Protocol,
    mut parse: impl FnMut(&Row<'_>) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let Some(table) = tables.iter().find(|table| table.table == name) else {
        return Ok(Vec::new());
    };
    let rows = each(table, |row| {
        let is_meant = row.flag("active")? && row.text("protocol")? == prefix(protocol);
        is_meant.then(|| parse(&row)).transpose()
    })?;
    Ok(rows.into_iter().flatten().collect())
}

pub(super) fn route(row: &Row<'_>) -> Result<Route, String> {
    Ok(Route {
        class: class(row, "class", &row.text("class")?)?,
        source: HostgroupId(row.number("source_hostgroup")?),
        destination: HostgroupId(row.number("destination_hostgroup")?),
        fallback: match row.text("fallback")?.as_str() {
            "error" => Fallback::Error,
            "wait" => Fallback::Wait,
            _ => Fallback::Source,
        },
    })
}

pub(super) fn limit(row: &Row<'_>) -> Result<Limit, String> {
    let criterion = |column| Ok::<_, String>(Some(name(row, column)?).filter(|it| !it.is_empty()));
    let digest = |text: String| {
        parse_digest(&text)
            .ok_or_else(|| row.error("digest", "must be 0x and 16 hexadecimal digits"))
    };
    Ok(Limit {
        class: criterion("class")?
            .map(|it| class(row, "class", &it))
            .transpose()?,
        hostgroup: match row.number::<i64>("hostgroup")? {
            -1 => None,
            _ => Some(HostgroupId(row.number("hostgroup")?)),
        },
        tenant: criterion("tenant")?.map(Arc::from),
        username: criterion("username")?.map(Arc::from),
        digest: criterion("digest")?.map(digest).transpose()?,
        allowance: allowance(row)?,
        max_connections_pct: Some(row.number("max_connections_pct")?).filter(|pct| *pct < 100),
        over_action: match row.text("over_action")?.as_str() {
            "reject" => OverAction::Reject,
            "divert" => OverAction::Divert(HostgroupId(row.number("divert_hostgroup")?)),
            _ => OverAction::Queue,
        },
        is_adaptive: row.flag("adaptive")?,
    })
}

pub(super) fn tenant(row: &Row<'_>) -> Result<Tenant, String> {
    Ok(Tenant {
        username: name(row, "username")?,
        schemaname: name(row, "schemaname")?,
        name: required_name(row, "tenant")?,
        weight: row.number("weight")?,
        priority: row.number("priority")?,
        allowance: allowance(row)?,
        vector_enabled: row.flag("vector_enabled")?,
    })
}

pub(super) fn breaker(row: &Row<'_>) -> Result<Breaker, String> {
    let millis = |column| row.number(column).map(Duration::from_millis);
    let real = |column| {
        let number = row
            .text(column)?
            .parse()
            .ok()
            .filter(|it: &f64| it.is_finite());
        number.ok_or_else(|| row.error(column, "is no number"))
    };
    let hostgroup = |text: &str| {
        let wrong = |_| row.error("protected_hostgroups", "must be a list such as 10,20");
        text.parse().map(HostgroupId).map_err(wrong)
    };
    Ok(Breaker {
        id: required_name(row, "breaker_id")?,
        protected: list(&row.text("protected_hostgroups")?, hostgroup)?,
        classes: list(&row.text("classes")?, |text| class(row, "classes", text))?,
        p99_limit: millis("p99_limit_ms")?,
        p99_factor: real("p99_factor")?,
        lag_limit: millis("lag_limit_ms")?,
        queue_limit: millis("queue_limit_ms")?,
        error_rate_limit: real("error_rate_limit")?,
        window: millis("window_ms")?,
        min_samples: row.number("min_samples")?,
        open_windows: row.number("open_windows")?,
        close_windows: row.number("close_windows")?,
        close_ratio: real("close_ratio")?,
        step: millis("step_ms")?,
        max_level: row.number("max_level")?,
        half_open_pct: row.number("half_open_pct")?,
    })
}

fn allowance(row: &Row<'_>) -> Result<Allowance, String> {
    Ok(Allowance {
        max_concurrency: row.number("max_concurrency")?,
        max_rps: row.number("max_rps")?,
        max_queue: row.number("max_queue")?,
        queue_timeout: Duration::from_millis(row.number("queue_timeout_ms")?),
        scope: match row.text("scope")?.as_str() {
            "cluster" => Scope::Cluster,
            _ => Scope::Node,
        },
    })
}

fn class(row: &Row<'_>, column: &str, text: &str) -> Result<Class, String> {
    Class::parse(text).ok_or_else(|| {
        let classes = Class::ALL.map(Class::name).join(", ");
        row.error(
            column,
            &format!("names {text:?}, which is none of {classes}"),
        )
    })
}

/// Parses a comma-separated list, sorted and without duplicates.
fn list<T: Ord>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let values = text.split(',').map(|one| parse(one.trim()));
    let mut values = values.collect::<Result<Vec<_>, _>>()?;
    values.sort();
    values.dedup();
    Ok(values)
}

fn name(row: &Row<'_>, column: &str) -> Result<String, String> {
    let text = row.text(column)?;
    if text.len() > MAX_NAME || text.contains(char::is_control) {
        let rule = format!("must have at most {MAX_NAME} bytes, and no control character");
        return Err(row.error(column, &rule));
    }
    Ok(text)
}

fn required_name(row: &Row<'_>, column: &str) -> Result<Arc<str>, String> {
    let text = Some(name(row, column)?).filter(|text| !text.is_empty());
    text.map(Arc::from)
        .ok_or_else(|| row.error(column, "must not be empty"))
}
