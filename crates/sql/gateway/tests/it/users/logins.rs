//! A login that was begun with one password does not outlive it.

use bytes::BytesMut;
use meridian_client::proto::NewPassword;
use meridian_client::{AccessChange, password_verifier};
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::expect;
use crate::embedded::Embedded;
use crate::secured::{PASSWORD, Secured};

/// Whether dan gets a session if this happens between the two steps of SCRAM.
async fn gets_session(cluster: &Secured, meanwhile: impl Fn()) -> bool {
    let mut socket = TcpStream::connect(cluster.nodes[0].address).await.unwrap();
    let mut scram = ScramSha256::new(PASSWORD.as_bytes(), ChannelBinding::unsupported());
    let (mut out, mut received) = (BytesMut::new(), BytesMut::new());
    frontend::startup_message([("user", "dan")], &mut out).unwrap();
    loop {
        socket.write_all_buf(&mut out).await.unwrap();
        match Message::parse(&mut received).unwrap() {
            None => assert!(socket.read_buf(&mut received).await.unwrap() > 0),
            Some(Message::AuthenticationSasl(_)) => {
                frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut out).unwrap();
            }
            Some(Message::AuthenticationSaslContinue(body)) => {
                meanwhile();
                scram.update(body.data()).unwrap();
                frontend::sasl_response(scram.message(), &mut out).unwrap();
            }
            Some(Message::ReadyForQuery(_)) => return true,
            Some(Message::ErrorResponse(_)) => return false,
            Some(_) => {}
        }
    }
}

#[tokio::test]
async fn a_password_that_is_changed_during_the_login_opens_no_session() {
    let cluster = Secured::open(&["dan"]).await;
    assert!(gets_session(&cluster, || {}).await);
    let change = || {
        cluster.change(AccessChange::SetPassword(NewPassword {
            user: "dan".to_owned(),
            verifier: password_verifier("new"),
        }));
    };
    assert!(!gets_session(&cluster, change).await);
}

#[tokio::test]
async fn the_right_password_is_accepted_after_wrong_ones() {
    let cluster = Embedded::with_users(&["ann"]).await;
    for _ in 0..3 {
        let refused = cluster.connect_with(0, "ann", "password=old").await.unwrap_err();
        assert_eq!(refused.code().unwrap().code(), "28P01");
    }
    expect(&[(&cluster.connect(0, "ann").await, "SELECT current_user", "ann")]).await;
}
