//! What users may do, after changes in any order.

use bytes::Bytes;
use meridian_access::catalogue::NewKey;
use meridian_access::{ADMINISTRATOR, Catalogue};
use meridian_rpc::v1::change_access_request::Change;
use meridian_rpc::v1::permission::Action;
use meridian_rpc::v1::{Grant, NewUser, Permission, grant};
use meridian_types::{Key, KeyRange};

fn change(catalogue: &mut Catalogue, change: Change) -> Result<(), String> {
    let key = NewKey {
        bytes: Bytes::from_static(&[7; 32]),
        is_private: true,
    };
    let (changed, record) = catalogue
        .changed(Some(change), key)
        .map_err(|error| error.to_string())?;
    // The stored form says the same.
    let read = Catalogue::decode(Some(record)).unwrap();
    assert_eq!(format!("{read:?}"), format!("{changed:?}"));
    *catalogue = read;
    Ok(())
}

fn add(name: &str) -> Change {
    Change::AddUser(NewUser {
        name: name.to_owned(),
        verifier: String::new(),
    })
}

fn keys(action: Action, start: &str, end: &str) -> grant::What {
    grant::What::Permission(Permission {
        action: action.into(),
        start: start.to_owned().into(),
        end: end.to_owned().into(),
    })
}

fn to_user(name: &str, what: grant::What) -> Grant {
    Grant {
        to: Some(grant::To::User(name.to_owned())),
        what: Some(what),
    }
}

fn to_role(name: &str, what: grant::What) -> Grant {
    Grant {
        to: Some(grant::To::Role(name.to_owned())),
        what: Some(what),
    }
}

fn range(start: &str, end: &str) -> KeyRange {
    KeyRange {
        start: Key::from(start),
        end: (!end.is_empty()).then(|| Key::from(end)),
    }
}

#[test]
fn ranges_that_touch_are_covered_together() {
    let mut users = Catalogue::decode(None).unwrap();
    change(&mut users, add("alice")).unwrap();
    for (start, end) in [("m", "p"), ("a", "d"), ("c", "f"), ("f", "g"), ("x", "")] {
        change(
            &mut users,
            Change::Grant(to_user("alice", keys(Action::Read, start, end))),
        )
        .unwrap();
    }
    let alice = users.account("alice").unwrap();
    for (start, end, expected) in [
        ("a", "g", true),
        ("b", "c", true),
        ("a", "h", false),
        ("", "b", false),
        ("m", "p", true),
        ("g", "m", false),
        ("y", "", true),
        ("m", "", false),
        ("e", "e", true),
    ] {
        assert_eq!(alice.may_read(&range(start, end)), expected, "{start}..{end}");
        assert!(!alice.may_write(&range("a", "b")));
    }
    assert!(alice.may_read_key(b"f") && !alice.may_read_key(b"g") && alice.may_read_key(b"zzz"));
}

#[test]
fn roles_add_permissions_until_they_are_revoked() {
    let mut users = Catalogue::decode(None).unwrap();
    change(&mut users, add("alice")).unwrap();
    change(&mut users, Change::AddRole("writers".to_owned())).unwrap();
    change(
        &mut users,
        Change::Grant(to_role("writers", keys(Action::Write, "a", "b"))),
    )
    .unwrap();
    let membership = || to_user("alice", grant::What::MemberOf("writers".to_owned()));
    assert!(!users.account("alice").unwrap().may_write_key(b"a"));
    change(&mut users, Change::Grant(membership())).unwrap();
    assert!(users.account("alice").unwrap().may_write_key(b"a"));
    change(&mut users, Change::Revoke(membership())).unwrap();
    assert!(!users.account("alice").unwrap().may_write_key(b"a"));
    change(&mut users, Change::Grant(membership())).unwrap();
    change(&mut users, Change::RemoveRole("writers".to_owned())).unwrap();
    change(&mut users, Change::AddRole("writers".to_owned())).unwrap();
    change(
        &mut users,
        Change::Grant(to_role("writers", keys(Action::Write, "a", "b"))),
    )
    .unwrap();
    let alice = users.account("alice").unwrap();
    assert!(
        !alice.may_write_key(b"a"),
        "a new role with an old name has no members"
    );
}

#[test]
fn there_is_always_an_administrator() {
    let mut users = Catalogue::decode(None).unwrap();
    assert!(users.account(ADMINISTRATOR).unwrap().is_admin());
    change(&mut users, add("alice")).unwrap();
    assert!(users.account(ADMINISTRATOR).unwrap().is_admin());
    change(
        &mut users,
        Change::Grant(to_user("alice", keys(Action::Admin, "", ""))),
    )
    .unwrap();
    assert!(users.account(ADMINISTRATOR).unwrap().is_admin());
    change(&mut users, Change::RemoveUser(ADMINISTRATOR.to_owned())).unwrap();
    assert!(users.account(ADMINISTRATOR).is_none(), "alice has taken over");
    change(&mut users, Change::RemoveUser("alice".to_owned())).unwrap();
    assert!(users.account(ADMINISTRATOR).unwrap().is_admin());
}

#[test]
fn impossible_changes_say_why() {
    let mut users = Catalogue::decode(None).unwrap();
    change(&mut users, add("alice")).unwrap();
    let cases = [
        (add("alice"), "exists already"),
        (add(""), "not a valid name"),
        (add(" x"), "not a valid name"),
        (add(&"x".repeat(200)), "the limit is 128"),
        (Change::RemoveUser("bob".to_owned()), "there is no user bob"),
        (Change::RemoveRole("r".to_owned()), "there is no role r"),
        (
            Change::Revoke(to_user("alice", keys(Action::Read, "a", "b"))),
            "not granted exactly this",
        ),
        (
            Change::Grant(to_user("alice", keys(Action::Read, "b", "a"))),
            "range of the permission is empty",
        ),
        (
            Change::Grant(to_user("alice", keys(Action::Admin, "a", "b"))),
            "only the permissions to read and write",
        ),
        (
            Change::Grant(to_user("alice", grant::What::MemberOf("r".to_owned()))),
            "there is no role r",
        ),
        (Change::Grant(Grant::default()), "a grant needs"),
    ];
    for (impossible, why) in cases {
        let error = change(&mut users, impossible).unwrap_err();
        assert!(error.contains(why), "expected {why:?}: {error}");
    }
}

#[test]
fn users_and_roles_share_their_names() {
    let mut users = Catalogue::decode(None).unwrap();
    let role = |name: &str| Change::AddRole(name.to_owned());
    change(&mut users, add("app")).unwrap();
    change(&mut users, role("analysts")).unwrap();
    for (impossible, why) in [
        (add("analysts"), "role analysts exists already"),
        (role("app"), "user app exists already"),
        (role(ADMINISTRATOR), "is reserved"),
        (add("pg_database_owner"), "is reserved"),
        (add("dan (removed)"), "is reserved"),
        (role("dan (removed)"), "is reserved"),
    ] {
        let error = change(&mut users, impossible).unwrap_err();
        assert!(error.contains(why), "expected {why:?}: {error}");
    }
}

#[test]
fn a_name_that_a_user_and_a_role_share_is_removed_with_the_last_of_them() {
    // Format 1 as older programs wrote it: the user `app`, the role `app`, version 2.
    let record = b"\x0a\x07\x0a\x05\x0a\x03app\x12\x05\x0a\x03app\x20\x02";
    let mut users = Catalogue::decode(Some(Bytes::from_static(record))).unwrap();
    assert!(users.account("app").is_some() && users.roles().len() == 1);
    change(&mut users, add("dan")).unwrap();
    change(&mut users, Change::RemoveRole("app".to_owned())).unwrap();
    assert_eq!(users.removals().count(), 0);
    for name in ["dan", "app"] {
        change(&mut users, Change::RemoveUser(name.to_owned())).unwrap();
    }
    change(&mut users, add("dan")).unwrap();
    change(&mut users, Change::RemoveUser("dan".to_owned())).unwrap();
    let removals: Vec<_> = users.removals().map(|(name, time)| (name, time.0)).collect();
    assert_eq!(removals, [("app", 2), ("dan", 3)]);
}
