//! Converts `auth_hba_file` into the attributes and `use_ssl` of each user. The first matching line
//! decides, as in PostgreSQL.
//!
//! `allowed_networks` gets all addresses from which a user may reach any database. If networks
//! cannot express all of the user's lines, the attribute `hba` gets the lines as well. A line that
//! cannot be imported is reported by its number.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::{Value, json};

use super::ANY;
use crate::import::FindingClass::{Changed, NeedsDecision};
use crate::import::Import;

pub(super) const SETTING: &str = "auth_hba_file";
const MAX_LINES: usize = 10_000;
/// The most lines that reject clients. Each such line is subtracted from all later lines.
const MAX_REJECTIONS: usize = 100;
/// The most entries of `allowed_networks`, including `local`.
const MAX_NETWORKS: usize = 256;
/// The most rules in the attribute `hba`. The next constant limits the names in those rules.
const MAX_RULES: usize = 256;
const MAX_RULE_NAMES: usize = 1024;
/// The most files of names (`@file`) that are read.
const MAX_LISTS: usize = 100;

pub(super) struct Hba(Vec<Line>);

/// Reads a file of names beside the hba file.
pub(super) type ReadList<'a> = &'a dyn Fn(&str) -> Option<String>;

struct Line {
    /// `None` stands for `all`.
    databases: Option<Vec<String>>,
    /// The line also matches the database that is named after the user.
    sameuser: bool,
    /// `None` stands for `all`.
    users: Option<Vec<String>>,
    /// Empty for a Unix socket.
    networks: Vec<IpNet>,
    /// Whether the line matches connections without TLS, and with TLS.
    matches: [bool; 2],
    /// The equivalent `auth_type`; `None` rejects the clients.
    method: Option<&'static str>,
}

/// From where one user may log in.
pub(super) struct Access {
    networks: Vec<String>,
    rules: Option<Vec<Value>>,
    pub(super) requires_tls: bool,
}

impl Access {
    /// The user's `attributes`.
    pub(super) fn attributes(&self) -> serde_json::Value {
        let mut attributes = json!({ "allowed_networks": self.networks });
        if let Some(rules) = &self.rules {
            attributes["hba"] = json!(rules);
        }
        attributes
    }
}

impl Hba {
    pub(super) fn parse(
        text: &str,
        read: ReadList<'_>,
        import: &mut Import,
    ) -> Result<Self, String> {
        let mut lines = Vec::new();
        let mut lists = 0..MAX_LISTS;
        let mut read = |name: &str| lists.next().and_then(|_| read(name));
        let all = super::ini::lines(text).map(|(line, number)| (fields(line), number));
        for (count, (fields, number)) in all.enumerate() {
            if count == MAX_LINES {
                return Err(format!("left out: it has more than {MAX_LINES} lines"));
            }
            let mut report = |text: &str| {
                import.report(NeedsDecision, SETTING, format!("line {number}: {text}"))
            };
            match Line::parse(&fields, &mut read, &mut report) {
                Ok(line) => lines.extend(line),
                Err(why) => report(&format!("left out: {why}")),
            }
        }
        if lines.iter().filter(|line| !line.admits()).count() > MAX_REJECTIONS {
            return Err(format!(
                "left out: more than {MAX_REJECTIONS} lines keep clients out"
            ));
        }
        Ok(Self(lines))
    }

    /// The `auth_type` for all clients: the strongest method of any line.
    pub(super) fn method(&self, import: &mut Import) -> &'static str {
        let is_used = |method: &&str| self.0.iter().any(|line| line.method == Some(method));
        let mut used = ["scram-sha-256", "md5", "plain"]
            .into_iter()
            .filter(is_used);
        let strongest = used.next().unwrap_or("scram-sha-256");
        if used.next().is_some() {
            let text =
                format!("its lines have several methods; all clients are asked by {strongest}");
            import.report(Changed, SETTING, text);
        }
        strongest
    }

    /// The access of a `listed` user. For `*`, the access of all users who are looked up.
    pub(super) fn access(
        &self,
        user: &str,
        listed: &BTreeMap<&str, &str>,
        import: &mut Import,
    ) -> Access {
        let is_user = |name: &String| match user {
            ANY => !listed.contains_key(name.as_str()),
            _ => name == user,
        };
        let is_meant = |line: &&Line| {
            line.users
                .as_ref()
                .is_none_or(|users| users.iter().any(is_user))
        };
        let lines: Vec<_> = self.0.iter().filter(is_meant).collect();
        // A partial line applies to only some of the logins that the user's row serves.
        let is_partial =
            |line: &Line| line.databases.is_some() || user == ANY && line.users.is_some();
        let decisive = || {
            lines
                .iter()
                .copied()
                .filter(|line| line.admits() || !is_partial(line))
        };
        let [plain, tls] = [0, 1].map(|way| admitted(decisive().filter(|line| line.matches[way])));
        let any = IpNet::aggregate(&[&plain[..], &tls].concat());
        let mut networks: Vec<_> = any.iter().map(IpNet::to_string).collect();
        let local = decisive().find(|line| line.networks.is_empty());
        networks.extend(local.filter(|line| line.admits()).map(|_| "local".into()));

        let requires_tls = plain.is_empty() && !tls.is_empty();
        let mut needs_rules =
            lines.iter().any(|line| is_partial(line)) || !requires_tls && plain != tls;
        let names = lines
            .iter()
            .map(|line| line.names(user == ANY))
            .sum::<usize>();
        let mut report = |text| import.report(NeedsDecision, &format!("user {user}"), text);
        if networks.len() > MAX_NETWORKS
            || needs_rules && (lines.len() > MAX_RULES || names > MAX_RULE_NAMES)
        {
            (networks, needs_rules) = (Vec::new(), false);
            report(
                "it cannot log in: the auth_hba_file gives it more networks, lines or names than its attributes take",
            );
        } else if networks.is_empty() && user != ANY {
            report("it cannot log in: no imported line of the auth_hba_file lets it");
        }
        Access {
            networks,
            rules: needs_rules.then(|| lines.iter().map(|line| line.rule(user == ANY)).collect()),
            requires_tls,
        }
    }
}

impl Line {
    /// Parses a line; `None` if the line is only about the console, which uses the admin port's
    /// accounts in quorumsql.
    fn parse(
        fields: &[String],
        read: &mut impl FnMut(&str) -> Option<String>,
        report: &mut impl FnMut(&str),
    ) -> Result<Option<Self>, &'static str> {
        let [kind, databases, users, rest @ ..] = fields else {
            return Err("expected type, database, user, address and method");
        };
        let (matches, (networks, rest)) = match kind.as_str() {
            "local" => ([false; 2], (Vec::new(), rest)),
            "host" => ([true; 2], address(rest)?),
            "hostssl" => ([false, true], address(rest)?),
            "hostnossl" => ([true, false], address(rest)?),
            _ => return Err("expected local, host, hostssl or hostnossl"),
        };
        let mut databases = words(databases, read)?;
        let users = words(users, read)?;
        let mut take_keyword =
            |keyword: &str| databases.extract_if(.., |word| word == keyword).count() > 0;
        let sameuser = take_keyword("sameuser");
        if take_keyword("replication") {
            report(
                "replication is left out: such clients are judged by the database that they name",
            );
        }
        let databases = names(&databases);
        let is_of_console = |names: &Vec<String>| names.iter().all(|name| name == "pgbouncer");
        if !sameuser && databases.as_ref().is_some_and(is_of_console) {
            return Ok(None);
        }
        let method = match rest.first().ok_or("expected a method")?.as_str() {
            "md5" => Some("md5"),
            "scram-sha-256" => Some("scram-sha-256"),
            "password" => Some("plain"),
            "reject" => None,
            "trust" | "peer" => {
                report("these clients now need their passwords");
                Some("md5")
            }
            _ => {
                report("its method is not imported, so it keeps these clients out");
                None
            }
        };
        Ok(Some(Self {
            sameuser: sameuser && databases.is_some(),
            databases,
            users: names(&users),
            networks,
            matches,
            method,
        }))
    }

    fn admits(&self) -> bool {
        self.method.is_some()
    }

    /// The number of names in [`Self::rule`].
    fn names(&self, with_users: bool) -> usize {
        let lists = [
            self.databases.as_ref(),
            self.users.as_ref().filter(|_| with_users),
        ];
        lists.into_iter().flatten().map(Vec::len).sum()
    }

    /// The line as a rule of the attribute `hba`.
    fn rule(&self, with_users: bool) -> Value {
        let mut networks: Vec<_> = self.networks.iter().map(IpNet::to_string).collect();
        networks.extend(self.networks.is_empty().then(|| "local".into()));
        let [plain, tls] = self.matches;
        let users = self.users.as_ref().filter(|_| with_users);
        let keys = [
            (
                "databases",
                self.databases.as_ref().map(|names| json!(names)),
            ),
            ("networks", Some(json!(networks))),
            ("reject", (!self.admits()).then_some(Value::Bool(true))),
            ("sameuser", self.sameuser.then_some(Value::Bool(true))),
            ("tls", (plain != tls).then_some(Value::Bool(tls))),
            ("users", users.map(|names| json!(names))),
        ];
        let given = keys
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)));
        given.collect()
    }
}

/// The words of a line up to its comment, with their quotes.
fn fields(line: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut is_quoted = false;
    for sign in line.chars() {
        is_quoted ^= sign == '"';
        match (fields.last_mut(), sign) {
            (_, '#') if !is_quoted => break,
            // A list continues after a comma.
            (Some(last), ' ' | '\t') if !is_quoted && last.ends_with(',') => {}
            (_, ' ' | '\t') if !is_quoted => fields.push(String::new()),
            (last, _) => last.into_iter().for_each(|last| last.push(sign)),
        }
    }
    fields.retain(|field| !field.is_empty());
    fields
}

/// The words of a list, with their quotes. `@file` stands for the words in that file.
fn words(
    list: &str,
    read: &mut impl FnMut(&str) -> Option<String>,
) -> Result<Vec<String>, &'static str> {
    let mut words = Vec::new();
    for word in split_list(list) {
        let Some(file) = word.strip_prefix('@') else {
            words.push(word);
            continue;
        };
        let text = read(&file.replace('"', "")).ok_or("its file of names cannot be read")?;
        let lists = super::ini::lines(&text).flat_map(|(line, _)| fields(line));
        words.extend(lists.flat_map(|list| split_list(&list)).take(MAX_LINES + 1));
    }
    if words.len() > MAX_LINES || words.iter().any(|word| word.starts_with('@')) {
        return Err("its file of names is too long, or names another file");
    }
    Ok(words)
}

fn split_list(list: &str) -> Vec<String> {
    let mut is_quoted = false;
    let words = list.split(|sign| {
        is_quoted ^= sign == '"';
        sign == ',' && !is_quoted
    });
    words
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The names without quotes; `None` if the list has the keyword `all`. A quoted `"all"` is a name.
fn names(words: &[String]) -> Option<Vec<String>> {
    let names = words.iter();
    names
        .map(|word| (word != "all").then(|| word.replace('"', "")))
        .collect()
}

/// The networks at the start of `fields`, and the remaining fields.
fn address(fields: &[String]) -> Result<(Vec<IpNet>, &[String]), &'static str> {
    const EXPECTED: &str = "expected a network such as 10.0.0.0/8";
    let (first, rest) = fields.split_first().ok_or(EXPECTED)?;
    if first == "all" {
        return Ok((
            vec![IpNet::V4(Default::default()), IpNet::V6(Default::default())],
            rest,
        ));
    }
    if let Ok(network) = first.parse::<IpNet>() {
        return Ok((vec![network.trunc()], rest));
    }
    let (mask, rest) = rest.split_first().ok_or(EXPECTED)?;
    let pair = first
        .parse::<IpAddr>()
        .ok()
        .zip(mask.parse::<IpAddr>().ok());
    let pair = pair.filter(|(address, mask)| address.is_ipv4() == mask.is_ipv4());
    let network = pair.and_then(|(address, mask)| IpNet::with_netmask(address, mask).ok());
    Ok((vec![network.ok_or(EXPECTED)?.trunc()], rest))
}

/// The addresses whose first matching line admits them.
fn admitted<'a>(lines: impl Iterator<Item = &'a Line>) -> Vec<IpNet> {
    let mut admitted = Vec::new();
    let mut rejected = Vec::new();
    for line in lines {
        if line.admits() {
            line.networks
                .iter()
                .for_each(|network| add_without(*network, &rejected, &mut admitted));
        } else {
            rejected.extend(&line.networks);
        }
    }
    IpNet::aggregate(&admitted)
}

/// Adds the parts of `network` that are in none of the `holes`. The recursion is at most 128 levels
/// deep.
fn add_without(network: IpNet, holes: &[IpNet], parts: &mut Vec<IpNet>) {
    if holes.iter().any(|hole| hole.contains(&network)) {
        return;
    }
    let inside: Vec<_> = holes
        .iter()
        .copied()
        .filter(|hole| network.contains(hole))
        .collect();
    if inside.is_empty() {
        return parts.push(network);
    }
    let halves = network
        .subnets(network.prefix_len() + 1)
        .into_iter()
        .flatten();
    halves.for_each(|half| add_without(half, &inside, parts));
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn an_address_is_allowed_exactly_if_its_first_line_admits_it() {
        bolero::check!()
            .with_type::<Vec<(u8, u8, bool)>>()
            .for_each(|lines| {
                let host = |last| IpAddr::from(Ipv4Addr::new(10, 0, 0, last));
                let line = |(last, bits, admits): &(u8, u8, bool)| {
                    (IpNet::new(host(*last), 24 + bits % 9).unwrap(), *admits)
                };
                let lines: Vec<_> = lines.iter().take(12).map(line).collect();
                let write = |(network, admits): &(IpNet, bool)| {
                    format!(
                        "host all all {network} {}\n",
                        if *admits { "md5" } else { "reject" }
                    )
                };
                let import = &mut Import::default();
                let hba = Hba::parse(
                    &lines.iter().map(write).collect::<String>(),
                    &|_| None,
                    import,
                )
                .unwrap();
                let allowed: Vec<IpNet> = hba
                    .access("ann", &BTreeMap::new(), import)
                    .networks
                    .iter()
                    .map(|text| text.parse().unwrap())
                    .collect();
                for address in (0..=255).map(host) {
                    let first = lines.iter().find(|(network, _)| network.contains(&address));
                    assert_eq!(
                        allowed.iter().any(|network| network.contains(&address)),
                        first.is_some_and(|(_, admits)| *admits)
                    );
                }
            });
    }

    #[test]
    fn any_text_is_read_or_reported() {
        bolero::check!().with_type::<String>().for_each(|text| {
            let import = &mut Import::default();
            let hba = Hba::parse(&format!("host all {text}"), &|_| None, import).unwrap();
            assert!(
                !hba.access("ann", &BTreeMap::new(), import)
                    .networks
                    .is_empty()
                    || !import.findings.is_empty()
            );
        });
    }
}
