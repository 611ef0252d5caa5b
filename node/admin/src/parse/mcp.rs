//! `MCP …` and `EXPLAIN MCP RULES`.

use quorumsql_proto::ai::RuleQuestion;

use super::explain::text;
use super::{Command, Cursor, refused};

const SYNTAX: &str = "say MCP TOKEN CREATE FOR 'user' [EXPIRES IN n DAYS] [COMMENT 'text'], \
                      MCP TOKEN REVOKE 'token_id' or MCP KILL CALL 'call_id'";
const EXPLAIN_SYNTAX: &str =
    "say EXPLAIN MCP RULES '<statement or JSON>' [USER 'u'] [TARGET 't'] [TOOL 'x'] [SCHEMA 's']";
const MAX_COMMENT_BYTES: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum McpCommand {
    CreateToken {
        user: String,
        /// Seconds until the token expires.
        lifetime: Option<u64>,
        comment: String,
    },
    RevokeToken(String),
    KillCall(String),
    Explain(Box<RuleQuestion>),
}

impl McpCommand {
    /// The columns of the result set; empty if the command returns no rows.
    pub(crate) fn columns(&self) -> &'static [&'static str] {
        match self {
            Self::CreateToken { .. } => &["token_id", "token"],
            Self::Explain(_) => &["rule_id", "result", "detail"],
            Self::RevokeToken(_) | Self::KillCall(_) => &[],
        }
    }
}

/// Parses `MCP …`, with `cursor` at MCP.
pub(super) fn parse(cursor: &mut Cursor<'_>) -> Command {
    let command = if cursor.accept_all(&["MCP", "TOKEN", "CREATE", "FOR"]) {
        create_token(cursor)
    } else if cursor.accept_all(&["MCP", "TOKEN", "REVOKE"]) {
        text(cursor).map(McpCommand::RevokeToken)
    } else if cursor.accept_all(&["MCP", "KILL", "CALL"]) {
        text(cursor).map(McpCommand::KillCall)
    } else {
        None
    };
    cursor.accept_sign(';');
    let command = command.filter(|_| cursor.at_end());
    command.map_or_else(|| refused(SYNTAX), Command::Mcp)
}

fn create_token(cursor: &mut Cursor<'_>) -> Option<McpCommand> {
    let user = text(cursor)?;
    let mut lifetime = None;
    let mut comment = String::new();
    if cursor.accept_all(&["EXPIRES", "IN"]) {
        let count: u32 = cursor
            .next()?
            .text
            .parse()
            .ok()
            .filter(|count| *count > 0)?;
        let unit = match cursor
            .next()?
            .text
            .to_ascii_uppercase()
            .trim_end_matches('S')
        {
            "DAY" => 86_400,
            "HOUR" => 3_600,
            "SECOND" => 1,
            _ => return None,
        };
        lifetime = Some(u64::from(count) * unit);
    }
    if cursor.accept("COMMENT") {
        comment = text(cursor).filter(|text| text.len() <= MAX_COMMENT_BYTES)?;
    }
    Some(McpCommand::CreateToken {
        user,
        lifetime,
        comment,
    })
}

/// Parses `EXPLAIN MCP RULES`, with `cursor` after RULES.
pub(super) fn explain(cursor: &mut Cursor<'_>) -> Command {
    let command = question(cursor).map(|question| McpCommand::Explain(Box::new(question)));
    command.map_or_else(|| refused(EXPLAIN_SYNTAX), Command::Mcp)
}

fn question(cursor: &mut Cursor<'_>) -> Option<RuleQuestion> {
    let mut question = RuleQuestion {
        subject: text(cursor)?,
        ..RuleQuestion::default()
    };
    while let Some(word) = cursor.next() {
        match word.text.to_ascii_uppercase().as_str() {
            ";" => {}
            "USER" => question.user = text(cursor)?,
            "TARGET" => question.target_id = text(cursor)?,
            "TOOL" => question.tool = text(cursor)?,
            "SCHEMA" => question.schema = text(cursor)?,
            _ => return None,
        }
    }
    Some(question)
}
