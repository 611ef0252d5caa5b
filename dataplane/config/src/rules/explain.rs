//! Evaluates the rules step by step with reasons, for EXPLAIN RULES.

use quorumsql_types::RuleId;

use super::compile::{Rule, RuleSet};
use super::criterion::Match;
use super::evaluate::{Evaluation, Next, RuleInput, RuleOutcome};

/// One step of an explained evaluation: a rule and its result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RuleStep {
    /// The rule's id; `None` for a fast route.
    pub rule_id: Option<RuleId>,
    /// `matched`, `applied` (matched and ended the evaluation), `not matched`, or `skipped` (the
    /// rule's `flagIN` differs from the current flag).
    pub result: &'static str,
    /// The reason for the result, such as the first criterion that failed.
    pub detail: String,
    /// The rule's actions, if it matched.
    pub effect: String,
}

impl RuleSet {
    /// Returns the outcome of [`Self::evaluate`] with a step for each rule that was tried. After a
    /// restart, skipped rules are omitted. Counts no hits.
    #[must_use]
    pub fn explain(&self, input: &RuleInput<'_>) -> (Vec<RuleStep>, RuleOutcome) {
        let mut tried = Vec::new();
        let mut state = Evaluation::new(input);
        let mut position = 0;
        while let Some(rule) = self.rules.get(position) {
            let (step, next) = self.try_rule(rule, position, input, &mut state);
            if step.result != "skipped" || state.restarts == 0 {
                tried.push(step);
            }
            position = match next {
                Next::Rule => position + 1,
                Next::Restart => 0,
                Next::End => return (tried, state.outcome),
            };
        }
        let flag = state.outcome.flag;
        if let Some(route) = self.fast_route(input.origin, flag) {
            state.outcome.set_fast_route(route.destination);
            let user = &route.user;
            let schema = &input.origin.schema;
            tried.push(RuleStep {
                rule_id: None,
                result: "applied",
                detail: format!("user '{user}', schema '{schema}', flagIN {flag}"),
                effect: format!("destination_hostgroup={}", route.destination.0),
            });
        }
        (tried, state.outcome)
    }

    fn try_rule(
        &self,
        rule: &Rule,
        position: usize,
        input: &RuleInput<'_>,
        state: &mut Evaluation,
    ) -> (RuleStep, Next) {
        let tried = |result, detail, effect| RuleStep {
            rule_id: Some(rule.id),
            result,
            detail,
            effect,
        };
        let flag = state.outcome.flag;
        let current = state.current(input);
        if rule.flag_in != flag {
            let detail = format!("flagIN {}, current {flag}", rule.flag_in);
            return (tried("skipped", detail, String::new()), Next::Rule);
        }
        let mut is_undecided = false;
        for criterion in &rule.criteria {
            match criterion.test(&current, rule.negate) {
                Match::Yes => {}
                Match::Undecided => is_undecided = true,
                Match::No => {
                    let detail = criterion.failure(&current, rule.negate);
                    return (tried("not matched", detail, String::new()), Next::Rule);
                }
            }
        }
        if is_undecided {
            rule.refuse_undecided(&mut state.outcome);
            let detail = "the pattern has given up at the step limit".into();
            let effect = "the statement is refused".into();
            return (tried("applied", detail, effect), Next::End);
        }
        let next = self.apply_rule(rule, position, input, state);
        let changes_flag = state.outcome.flag != flag;
        let (result, detail) = match next {
            Next::End if rule.apply => ("applied", "apply=1: the last rule"),
            Next::End => ("applied", "the statement cannot be rewritten"),
            Next::Restart => ("matched", "the rules start again"),
            Next::Rule if changes_flag && self.restarts > 0 => {
                ("matched", "query_processor_iterations is used up")
            }
            Next::Rule => ("matched", ""),
        };
        let effect = rule.effect(state.outcome.flag);
        (tried(result, detail.into(), effect), next)
    }
}

impl Rule {
    /// Describes the rule's actions. `flag` is the flag after the rule.
    fn effect(&self, flag: u32) -> String {
        let drawn = self.flag_out.is_none() && !self.flag_outs.is_empty();
        let parts = [
            self.replacement.as_ref().map(|_| "replace_pattern".into()),
            self.destination
                .map(|hostgroup| format!("destination_hostgroup={}", hostgroup.0)),
            self.error_msg
                .as_ref()
                .map(|text| format!("error_msg={text}")),
            self.ok_msg.as_ref().map(|text| format!("OK_msg={text}")),
            self.timeout.map(|timeout| format!("timeout={timeout}")),
            self.multiplex
                .map(|multiplex| format!("multiplex={}", multiplex as u8)),
            self.read_consistency
                .map(|level| format!("read_consistency={}", level.as_str())),
            self.actions.as_ref().map(ToString::to_string),
            self.flag_out.map(|flag| format!("flagOUT={flag}")),
            drawn.then(|| format!("flagOUT={flag} (drawn from flagOUTs)")),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}
