//! Reads a connection URL. No message repeats a value, because the URL can hold a password.

use quorumsql_proto::admin::SetupRequest;

const FORM: &str = "a URL has the form postgresql://USER@HOST:PORT,HOST/DATABASE or mysql://…, with \
    special characters written as %XX";

/// The protocol, servers, account, database and demand for TLS that `url` names.
pub(super) fn parse(url: &str) -> Result<SetupRequest, &'static str> {
    let url = url.trim().trim_start_matches("jdbc:");
    let (scheme, rest) = url.split_once("://").ok_or(FORM)?;
    // SQLAlchemy adds the driver after a plus.
    let protocol = match scheme.to_ascii_lowercase().split('+').next() {
        Some("postgresql" | "postgres") => "pgsql",
        Some("mysql" | "mysql2" | "mariadb") => "mysql",
        _ => return Err(FORM),
    };
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (account, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = account.split_once(':').unwrap_or((account, ""));
    // After a bare `/` or `?` in the password, its start would be taken for a port.
    if database.contains('@') || query.contains('@') && !rest.contains(['/', '@']) {
        return Err(FORM);
    }
    let mut request = SetupRequest {
        protocol: protocol.into(),
        servers: hosts.split(',').map(decode).collect::<Result<_, _>>()?,
        user: decode(user)?,
        password: Some(decode(password)?).filter(|it| !it.is_empty()),
        database: decode(database)?,
        ..SetupRequest::default()
    };
    for parameter in query.split('&').filter(|it| !it.is_empty()) {
        let (name, value) = parameter.split_once('=').ok_or(FORM)?;
        apply(&mut request, name, decode(value)?)?;
    }
    Ok(request)
}

fn apply(request: &mut SetupRequest, name: &str, value: String) -> Result<(), &'static str> {
    let name = name.to_ascii_lowercase().replace(['-', '_'], "");
    let is_mode = ["sslmode", "ssl", "usessl", "requiressl", "tls"].contains(&&*name);
    match (&*name, &*value.to_ascii_lowercase()) {
        ("user", _) => request.user = value,
        ("password", _) => request.password = Some(value),
        ("dbname", _) => request.database = value,
        ("host" | "hostaddr" | "port" | "socket", _) => return Err(FORM),
        (_, "require" | "required" | "true" | "1") if is_mode => request.require_tls = true,
        (_, "disable" | "disabled" | "allow" | "prefer" | "preferred" | "false" | "0")
            if is_mode => {}
        _ if is_mode || name.starts_with("ssl") || name.starts_with("verify") => {
            return Err(
                "a URL cannot set up the verification of certificates: set *-ssl_p2s_ca and \
                *-ssl_p2s_mode first (docs/configure/tls.md), and leave those parameters out",
            );
        }
        // The others are for the application's driver.
        _ => {}
    }
    Ok(())
}

fn decode(text: &str) -> Result<String, &'static str> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or(""));
    for part in parts {
        let (digits, rest) = part
            .split_at_checked(2)
            .filter(|_| !part.starts_with('+'))
            .ok_or(FORM)?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| FORM)?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).map_err(|_| FORM)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_urls_of_drivers_are_read() {
        for (url, expected) in [
            (
                "postgres://a:p%2F@x@h:1,[::1]/d%20b",
                "pgsql h:1;[::1] a p/@x d b false",
            ),
            (
                "mysql+pymysql://a@h?charset=utf8&ssl-mode=REQUIRED",
                "mysql h a -  true",
            ),
            (
                "jdbc:postgresql://h/d?user=a&password=p@",
                "pgsql h a p@ d false",
            ),
        ] {
            let it = parse(url).unwrap();
            let servers = it.servers.join(";");
            let password = it.password.as_deref().unwrap_or("-");
            let found = [&*it.protocol, &servers, &it.user, password, &it.database].join(" ");
            assert_eq!(format!("{found} {}", it.require_tls), expected);
        }
        for url in [
            "h",
            "http://h",
            "mysql://a:p/q@h",
            "mysql://a:p?q=@h",
            "mysql://a:5%@h",
            "postgres://h?sslmode=verify-full",
        ] {
            assert!(parse(url).is_err(), "{url}");
        }
    }
}
