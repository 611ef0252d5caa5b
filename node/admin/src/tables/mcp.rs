//! The MCP server's tables whose visible columns differ from the stored columns.

use quorumsql_store::tables::TableDescription;
use rusqlite::types::Value;

use super::derived::DerivedTable;
use super::{TableSchema, select, text};
use crate::context::Context;

const TARGETS: &str = "mcp_target_profiles";
/// The position of the state columns: after the columns of feature level 5, even if later levels
/// add stored columns.
const STATES_AT: usize = 18;

/// The stored tokens without their hashes.
pub(super) const TOKENS: DerivedTable = DerivedTable {
    place: TableSchema::Temp,
    name: "mcp_user_tokens",
    columns: "token_id VARCHAR NOT NULL PRIMARY KEY , user_name VARCHAR NOT NULL , created_at INT NOT NULL , \
              expires_at INT NOT NULL , active INT NOT NULL , comment VARCHAR NOT NULL , created_by VARCHAR NOT NULL",
    rows: |_, connection| {
        let sql = "SELECT token_id, user_name, created_at, expires_at, active, comment, author \
                   FROM main.mcp_tokens ORDER BY created_at, token_id";
        select(connection, sql)
    },
};

/// Adds the columns that only the runtime mirror of `table` has.
pub(super) fn add_state_columns(table: &TableDescription, columns: &mut Vec<String>) {
    if table.name == TARGETS {
        let states = [
            "effective INT",
            "skip_reason VARCHAR",
            "skip_detail VARCHAR",
        ];
        columns.splice(STATES_AT..STATES_AT, states.map(str::to_owned));
    }
}

/// Adds the values of the state columns: whether each target can be used on this node.
pub(super) fn add_states(context: &Context, table: &TableDescription, rows: &mut [Vec<Value>]) {
    if table.name != TARGETS {
        return;
    }
    let targets = context.facts.statistics().mcp.state().targets.clone();
    for row in rows {
        let state = match &row[0] {
            Value::Text(id) => targets.get(id),
            _ => None,
        };
        let (reason, detail) = state.map_or(("not in force yet", ""), |one| {
            (&one.skip_reason, &one.detail)
        });
        row.splice(
            STATES_AT..STATES_AT,
            [
                Value::Integer(reason.is_empty().into()),
                text(reason),
                text(detail),
            ],
        );
    }
}
