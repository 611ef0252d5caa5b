//! Tells a statement that only reads user variables from one that may write them.

use super::{Lead, Statement};
use crate::sql::keyword::Keyword;
use crate::sql::token::Token;
use crate::sql::{Effects, StatementClass};

/// What the previous token says about a user variable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum VariableContext {
    #[default]
    Other,
    /// An item of a SET begins. The parser of SET decides whether the session follows it.
    SetItem,
    /// The previous token was a variable in an expression, to which `:=` would assign.
    Operand,
}

impl Statement<'_> {
    /// Notes the user variables of the statement, and the assignments that its tokens show.
    pub(super) fn note_user_variable(&mut self, token: Token<'_>) {
        let is_set = self.lead == Lead::Set && self.depth == 0;
        let mut assigns = false;
        self.variable_context = match (token, self.variable_context) {
            (Token::UserVariable, context) if !self.accounts => {
                self.effects |= Effects::NAMES_USER_VARIABLE;
                assigns = self.is_after(Keyword::Into) || self.lead == Lead::Load;
                let is_first_item = is_set && self.is_after(Keyword::Set);
                if is_first_item || context == VariableContext::SetItem {
                    VariableContext::Other
                } else {
                    VariableContext::Operand
                }
            }
            (Token::Symbol(b':'), VariableContext::Operand) => {
                assigns = true;
                VariableContext::Other
            }
            (Token::Symbol(b','), _) if is_set => VariableContext::SetItem,
            _ => VariableContext::Other,
        };
        if assigns {
            self.effects |= Effects::USER_VARIABLE;
        }
    }

    /// Whether the complete statement has no other way to write a variable that it names. CALL,
    /// GET DIAGNOSTICS and blocks have.
    pub(super) fn shows_all_assignments(&self) -> bool {
        match self.class {
            StatementClass::Read | StatementClass::LockingRead | StatementClass::Write => true,
            // In a SET, MariaDB lets a function have OUT parameters.
            StatementClass::Set => !self.effects.contains(Effects::CALLS_UNKNOWN),
            _ => false,
        }
    }
}
