//! `auth_hba_file` as the `allowed_networks` and `use_ssl` of each user. The first line that
//! matches decides, as in PostgreSQL. What cannot be said so is reported by the number of its line.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::import::FindingClass::NeedsDecision;
use crate::import::Import;

pub(super) const SETTING: &str = "auth_hba_file";
const MAX_LINES: usize = 10_000;
/// Lines that keep clients out. Each is taken out of all that follow it.
const MAX_REJECTIONS: usize = 100;
/// Of `allowed_networks`, with `local`.
const MAX_NETWORKS: usize = 256;

pub(super) struct Hba(Vec<Line>);

struct Line {
    /// `None` = `all`.
    users: Option<Vec<String>>,
    /// None = a Unix socket.
    networks: Vec<IpNet>,
    /// Whether it is about connections without and with TLS.
    matches: [bool; 2],
    admits: bool,
}

/// From where one user may log in.
pub(super) struct Access {
    pub(super) networks: Vec<String>,
    pub(super) requires_tls: bool,
}

impl Hba {
    pub(super) fn parse(text: &str, import: &mut Import) -> Result<Self, String> {
        let mut lines = Vec::new();
        let all = super::ini::lines(text).map(|(line, number)| (fields(line), number));
        for (count, (fields, number)) in all.enumerate() {
            if count == MAX_LINES {
                return Err(format!("left out: it has more than {MAX_LINES} lines"));
            }
            let mut report = |text: &str| {
                import.report(NeedsDecision, SETTING, format!("line {number}: {text}"))
            };
            match Line::parse(&fields, &mut report) {
                Ok(line) => lines.extend(line),
                Err(why) => report(&format!("left out: {why}")),
            }
        }
        if lines.iter().filter(|line| !line.admits).count() > MAX_REJECTIONS {
            return Err(format!(
                "left out: more than {MAX_REJECTIONS} lines keep clients out"
            ));
        }
        Ok(Self(lines))
    }

    pub(super) fn named_users(&self) -> BTreeSet<&str> {
        let lists = self.0.iter().filter_map(|line| line.users.as_ref());
        lists.flatten().map(String::as_str).collect()
    }

    pub(super) fn access(&self, user: &str, import: &mut Import) -> Access {
        let is_meant = |line: &&Line| {
            line.users
                .as_ref()
                .is_none_or(|users| users.iter().any(|name| name == user))
        };
        let lines: Vec<_> = self.0.iter().filter(is_meant).collect();
        let mut report = |text| import.report(NeedsDecision, &format!("user {user}"), text);
        let [plain, tls] =
            [0, 1].map(|way| admitted(lines.iter().copied().filter(|line| line.matches[way])));
        let any = IpNet::aggregate(&[&plain[..], &tls].concat());
        if !plain.is_empty() && plain != any {
            report(
                "the auth_hba_file demands TLS from some of its networks only; here it is optional, or use_ssl demands it from all",
            );
        }
        let mut networks: Vec<_> = any.iter().map(IpNet::to_string).collect();
        let local = lines.iter().find(|line| line.networks.is_empty());
        networks.extend(local.filter(|line| line.admits).map(|_| "local".into()));
        if networks.len() > MAX_NETWORKS {
            networks.clear();
            report(
                "it cannot log in: the auth_hba_file gives it more networks than allowed_networks takes",
            );
        } else if networks.is_empty() && user != "*" {
            report("it cannot log in: no imported line of the auth_hba_file lets it");
        }
        Access {
            networks,
            requires_tls: plain.is_empty() && !tls.is_empty(),
        }
    }
}

impl Line {
    /// `None` = it is about the console, which has the admin port's accounts here.
    fn parse(
        fields: &[String],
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
        let (databases, users) = (names(databases), names(users));
        if databases
            .as_ref()
            .is_some_and(|names| *names == ["pgbouncer"])
        {
            return Ok(None);
        }
        if users
            .iter()
            .flatten()
            .any(|name| name.starts_with(['@', '+', '/']))
        {
            return Err("files, groups and patterns of users are not read");
        }
        let admits = match rest.first().ok_or("expected a method")?.as_str() {
            "md5" | "scram-sha-256" | "password" => true,
            "reject" => false,
            "trust" | "peer" => {
                report("these clients now need their passwords");
                true
            }
            _ => {
                report("its method is not imported, so it keeps these clients out");
                false
            }
        };
        if databases.is_some() {
            report("it now holds for all databases: networks are allowed by user");
        }
        Ok(Some(Self {
            users,
            networks,
            matches,
            admits,
        }))
    }
}

/// The words of a line up to its comment, with their quotes.
fn fields(line: &str) -> Vec<String> {
    let (mut fields, mut is_quoted) = (vec![String::new()], false);
    for sign in line.chars() {
        is_quoted ^= sign == '"';
        match (fields.last_mut(), sign) {
            (_, '#') if !is_quoted => break,
            // A list goes on behind a comma.
            (Some(last), ' ' | '\t') if !is_quoted && last.ends_with(',') => {}
            (_, ' ' | '\t') if !is_quoted => fields.push(String::new()),
            (last, _) => last.into_iter().for_each(|last| last.push(sign)),
        }
    }
    fields.retain(|field| !field.is_empty());
    fields
}

/// `None` = it has the word `all`. In quotes, that is a name.
fn names(list: &str) -> Option<Vec<String>> {
    let mut is_quoted = false;
    let names = list.split(|sign| {
        is_quoted ^= sign == '"';
        sign == ',' && !is_quoted
    });
    names
        .map(|name| (name != "all").then(|| name.replace('"', "")))
        .collect()
}

/// The networks at the start of `fields`, and the fields behind them.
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

/// The addresses whose first line lets them in.
fn admitted<'a>(lines: impl Iterator<Item = &'a Line>) -> Vec<IpNet> {
    let (mut admitted, mut rejected) = (Vec::new(), Vec::new());
    for line in lines {
        if line.admits {
            line.networks
                .iter()
                .for_each(|network| add_without(*network, &rejected, &mut admitted));
        } else {
            rejected.extend(&line.networks);
        }
    }
    IpNet::aggregate(&admitted)
}

/// Adds the parts of `network` that are in none of the `holes`. It halves at most 128 times.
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
                let hba = Hba::parse(&lines.iter().map(write).collect::<String>(), import).unwrap();
                let allowed: Vec<IpNet> = hba
                    .access("ann", import)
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
            let hba = Hba::parse(&format!("host all {text}"), import).unwrap();
            assert!(!hba.access("ann", import).networks.is_empty() || !import.findings.is_empty());
        });
    }
}
