//! A token is valid on all nodes when its statement is answered, and a revoked one on none, ever.

use serde_json::json;

use crate::lab::{Lab, NODES};

fn statuses(lab: &Lab, token: &str) -> [u16; 3] {
    NODES.map(|node| lab.request(node, token, "ping", &json!({})).status)
}

fn revision(lab: &Lab) -> String {
    lab.admin(1, "SHOW CONFIG HISTORY").remove(0).remove(0)
}

pub(crate) fn check(lab: &mut Lab) {
    lab.admin(
        1,
        "INSERT INTO mcp_users (name, targets) VALUES ('cem', '*')",
    );
    let refusal = lab.try_admin(2, "MCP TOKEN CREATE FOR 'cem'").unwrap_err();
    assert!(
        refusal.contains("LOAD MCP USERS TO RUNTIME first"),
        "{refusal}"
    );
    lab.admin(1, "LOAD MCP USERS TO RUNTIME; SAVE MCP USERS TO DISK");
    let revoked = lab.token("cem");
    let kept = lab.token("cem");
    let before = revision(lab);
    assert_eq!(statuses(lab, &revoked), [200; 3]);

    lab.admin(
        2,
        "UPDATE mcp_users SET max_rps = 50 WHERE name = 'cem'; LOAD MCP USERS TO RUNTIME",
    );
    // Whoever finds a token in a paste bin has no more than that.
    lab.admin(2, &format!("MCP TOKEN REVOKE '{revoked}'"));
    assert_eq!(statuses(lab, &revoked), [401; 3]);
    lab.admin(3, &format!("ROLLBACK CONFIG TO {before}"));
    lab.admin(
        3,
        "LOAD MCP USERS FROM DISK; LOAD MCP USERS TO RUNTIME WAIT ALL",
    );
    assert_eq!(
        [statuses(lab, &revoked), statuses(lab, &kept)],
        [[401; 3], [200; 3]]
    );

    let set_active = |active| {
        let update = format!("UPDATE mcp_users SET active = {active} WHERE name = 'cem'");
        lab.admin(1, &format!("{update}; LOAD MCP USERS TO RUNTIME WAIT ALL"));
        statuses(lab, &kept)
    };
    assert_eq!([set_active(0), set_active(1)], [[401; 3], [200; 3]]);

    let remove = "DELETE FROM mcp_users WHERE name = 'cem'; LOAD MCP USERS TO RUNTIME WAIT ALL";
    lab.admin(1, remove);
    lab.admin(1, &format!("ROLLBACK CONFIG TO {before} WAIT ALL"));
    assert_eq!(
        statuses(lab, &kept),
        [401; 3],
        "the next cem may be somebody else"
    );
    let listed = "SELECT active FROM mcp_user_tokens WHERE user_name = 'cem'";
    assert_eq!(lab.admin(3, listed), [["0"], ["0"]]);
    lab.admin(1, remove);
}
