//! Counts how often a worker sees each read, in a table of fixed size, and chooses its template.

use std::rc::Rc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::outline::Outline;
use super::patterns::Patterns;
use super::{Proof, SentRead, Template, TemplateId};

/// The number of counters.
const SLOTS: usize = 4096;
/// The longest gap, in microseconds, between two executions that count together.
const MAX_GAP: u64 = super::plans::LIFETIME;
/// How long it holds that a read is proved or unfit, in microseconds.
const VERDICT_LIFETIME: u64 = 60_000_000;
/// How long other executions of a read wait for its proof without a plan, in microseconds.
const PROOF_LIMIT: u64 = 1_000_000;
/// The rare templates in a row, as a multiple of the threshold, after which a digest counts as unfit.
/// Its texts then differ in more than their keys, as by a trace id, and each would be lexed in vain.
const PATIENCE: u32 = 64;

/// The execution counts of one worker.
#[derive(Debug, Default)]
pub struct Frequencies {
    /// Allocated at the first use.
    slots: Vec<Slot>,
    /// The texts of the frequent templates.
    patterns: Patterns,
}

#[derive(Clone, Debug, Default)]
struct Slot {
    hash: u64,
    /// The time from which the slot is free.
    until: u64,
    count: u32,
    /// For a digest: its executions since the last one with a frequent template.
    rare_templates: u32,
    verdict: Verdict,
}

#[derive(Clone, Debug, Default)]
enum Verdict {
    #[default]
    Unproved,
    /// An execution is asking the server.
    Proving,
    Proved(Rc<Proof>),
    Unfit,
}

/// The circumstances of one execution.
#[derive(Clone, Copy, Debug)]
pub struct Occasion {
    /// The hash of the server, the pool key and the settings.
    pub seed: u64,
    /// The executions from which a read is frequent.
    pub threshold: u32,
    /// The time, in microseconds.
    pub now: u64,
}

/// How a frequent read is to run.
#[derive(Debug)]
pub struct Choice<'a> {
    /// Identifies the template with the occasion's seed.
    pub id: TemplateId,
    /// The statement that stands for the read.
    pub template: Template<'a>,
    /// `None` if the template has yet to be proved.
    pub proof: Option<Rc<Proof>>,
}

impl Frequencies {
    /// Counts an execution of `read`. A template for all values of its keys is preferred, because
    /// many identical texts would fill a connection with plans that are rarely used.
    #[inline]
    pub fn choose<'a>(
        &mut self,
        read: SentRead<'a>,
        digest: u64,
        on: Occasion,
    ) -> Option<Choice<'a>> {
        // The digest is counted first, so that a rare text is not read again.
        let family = xxh3_64_with_seed(&digest.to_le_bytes(), on.seed ^ read.values as u64);
        if let Some(Verdict::Unproved) = self.count(family, on)
            && let Some((hash, template, verdict)) = self.count_by_keys(read, digest, family, on)
        {
            return Choice::new((hash, digest), template, verdict);
        }
        if read.values > 0 || !read.types.is_empty() {
            return None;
        }
        let hash = xxh3_64_with_seed(read.sql, on.seed);
        let verdict = self.count(hash, on)?;
        Choice::new((hash, digest), Template::identical(read), verdict)
    }

    /// The template for all values of the read's keys, if it is frequent and not unfit.
    #[inline(never)]
    fn count_by_keys<'a>(
        &mut self,
        read: SentRead<'a>,
        digest: u64,
        family: u64,
        on: Occasion,
    ) -> Option<(u64, Template<'a>, Verdict)> {
        let matched = self.patterns.find(digest, read.sql);
        let has_pattern = matched.is_some();
        let outline = matched.or_else(|| Outline::of(str::from_utf8(read.sql).ok()?));
        let template = (outline.as_ref()).and_then(|outline| Template::by_keys(read, outline));
        let (Some(outline), Some(template)) = (outline, template) else {
            self.judge(family, None, on.now);
            return None;
        };
        // The seed differs from that of identical texts, since a Query may have a template's text.
        let hash = xxh3_64_with_seed(&template.sql, xxh3_64_with_seed(&template.types, !on.seed));
        let Some(verdict) = self.count(hash, on) else {
            self.note_rare_template(family, on);
            return None;
        };
        if let Verdict::Unfit = verdict {
            self.judge(family, None, on.now);
            return None;
        }
        self.slot(family).rare_templates = 0;
        if !has_pattern {
            self.patterns.add(digest, read.sql, &outline);
        }
        Some((hash, template, verdict))
    }

    fn note_rare_template(&mut self, family: u64, on: Occasion) {
        let slot = self.slot(family);
        slot.rare_templates += 1;
        if slot.rare_templates >= on.threshold.saturating_mul(PATIENCE) {
            self.judge(family, None, on.now);
        }
    }

    /// Counts an execution of the read with this `hash`. `None` if the read is rare.
    #[inline]
    fn count(&mut self, hash: u64, on: Occasion) -> Option<Verdict> {
        let slot = self.slot(hash);
        if on.now >= slot.until || slot.hash != hash && slot.count <= 1 {
            *slot = Slot {
                hash,
                ..Slot::default()
            };
        } else if slot.hash != hash {
            // Texts that never repeat wear a frequent one down, and do not displace it at once.
            slot.count -= 1;
            return None;
        }
        slot.count = (slot.count + 1).min(on.threshold.saturating_mul(4));
        if let Verdict::Unproved = slot.verdict {
            slot.until = on.now + MAX_GAP;
        }
        (slot.count >= on.threshold).then(|| slot.verdict.clone())
    }

    /// Records for a while that a read is proved, or without a `proof` that it is unfit. So a text
    /// which always fails does not run twice each time.
    #[cold]
    pub fn judge(&mut self, hash: u64, proof: Option<Proof>, now: u64) {
        let verdict = proof.map_or(Verdict::Unfit, |proof| Verdict::Proved(Rc::new(proof)));
        self.set(hash, verdict, now + VERDICT_LIFETIME);
    }

    /// Records that an execution asks the server for a read's proof, so that no other does.
    pub fn begin_proof(&mut self, hash: u64, now: u64) {
        self.set(hash, Verdict::Proving, now + PROOF_LIMIT);
    }

    /// Forgets the proof of a read whose tables have changed.
    #[cold]
    pub fn forget_proof(&mut self, hash: u64, now: u64) {
        self.set(hash, Verdict::Unproved, now + MAX_GAP);
    }

    fn set(&mut self, hash: u64, verdict: Verdict, until: u64) {
        let slot = self.slot(hash);
        slot.hash = hash;
        slot.verdict = verdict;
        slot.until = until;
    }

    #[inline]
    fn slot(&mut self, hash: u64) -> &mut Slot {
        if self.slots.is_empty() {
            self.slots = vec![Slot::default(); SLOTS];
        }
        &mut self.slots[hash as usize % SLOTS]
    }
}

impl<'a> Choice<'a> {
    #[inline]
    fn new((hash, digest): (u64, u64), template: Template<'a>, verdict: Verdict) -> Option<Self> {
        let proof = match verdict {
            Verdict::Unfit | Verdict::Proving => return None,
            Verdict::Proved(proof) => Some(proof),
            Verdict::Unproved => None,
        };
        let id = TemplateId {
            hash,
            digest,
            has_keys: template.parameters.count > 0,
        };
        Some(Self {
            id,
            template,
            proof,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Unfit, Unproved};
    use super::*;

    fn at(now: u64, threshold: u32) -> Occasion {
        Occasion {
            seed: 0,
            threshold,
            now,
        }
    }

    #[test]
    fn a_read_is_frequent_until_it_pauses() {
        let mut all = Frequencies::default();
        let seen = [0, 1, 2, MAX_GAP, 2 * MAX_GAP].map(|now| all.count(7, at(now, 3)).is_some());
        assert_eq!(seen, [false, false, true, true, false]);
    }

    #[test]
    fn a_text_that_never_repeats_does_not_displace_a_frequent_one() {
        let mut all = Frequencies::default();
        for _ in 0..5 {
            all.count(7, at(0, 3));
        }
        for other in 1..100 {
            assert!(all.count(7 + other * SLOTS as u64, at(0, 3)).is_none());
            assert!(matches!(all.count(7, at(0, 3)), Some(Unproved)));
        }
    }

    #[test]
    fn a_verdict_ends_although_the_read_goes_on() {
        let mut all = Frequencies::default();
        all.judge(7, None, 0);
        let times = [1, VERDICT_LIFETIME - 1, VERDICT_LIFETIME];
        let seen = times.map(|now| all.count(7, at(now, 1)).unwrap());
        assert!(matches!(seen, [Unfit, Unfit, Unproved]));
    }

    #[test]
    fn a_digest_whose_templates_never_repeat_is_left_alone_for_a_while() {
        let mut all = Frequencies::default();
        let mut has_keys = |id: u32, trace: u32, now| {
            let sql = format!("SELECT 1 FROM t WHERE a = {id} /* {trace} */");
            let choice = all.choose(SentRead::query(sql.as_bytes()), 1, at(now, 2));
            choice.is_some_and(|choice| choice.template.parameters.count == 1)
        };
        // A frequent template among the rare ones keeps the digest fit.
        for trace in 1..4 * PATIENCE {
            assert!(!has_keys(0, trace, 0));
            assert_eq!(has_keys(trace, 0, 0), trace > 1);
        }
        for trace in 1000..1000 + 2 * PATIENCE {
            assert!(!has_keys(0, trace, 0));
        }
        assert!(!has_keys(0, 0, 0));
        let later = [1, 2, 3].map(|id| has_keys(id, 0, VERDICT_LIFETIME));
        assert_eq!(later, [false, false, true]);
    }

    #[test]
    fn every_template_needs_a_proof() {
        let read = SentRead::query(b"SELECT 1 FROM t WHERE a = 1");
        let on = at(0, 1);
        let mut all = Frequencies::default();
        let hash = all.choose(read, 1, on).unwrap().id.hash;
        all.begin_proof(hash, 0);
        assert!(all.choose(read, 1, on).is_none());
        let mut choose = |proof| {
            all.judge(hash, proof, 0);
            let choice = all.choose(read, 1, on)?;
            Some((choice.id.has_keys, choice.proof.is_some()))
        };
        assert_eq!(choose(Some(Proof::with_memory(0))), Some((true, true)));
        assert_eq!(choose(None), Some((false, false)));
    }
}
