//! Notifications, which a client gets only between its transactions.

use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

use meridian_sql_types::interrupt;
use meridian_sql_types::session::Inbox;
use tokio::time::timeout;

use super::Connection;
use crate::io::Io;
use crate::stop::Stop;
use crate::wire::request::Request;

/// For how long the end of a transaction waits for the notifications that were committed before it.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);

impl Connection {
    /// After a transaction: sends what has been committed by now, also by this session.
    pub(super) async fn send_notifications(&mut self) {
        let received = self.channel.session.receive_notifications();
        self.is_listening = received.is_some();
        if let Some(received) = received.filter(|_| self.channel.is_idle()) {
            // Otherwise they follow when the client is idle.
            let _ = Box::pin(timeout(DELIVERY_TIMEOUT, received)).await;
            self.channel.follow_encoding();
            send(
                &mut self.channel.io,
                &self.channel.session.context().objects.inbox,
            );
        }
    }
}

fn send(io: &mut Io, inbox: &Inbox) {
    for notification in inbox.take() {
        io.responses.notification(&notification);
    }
}

/// Waits for the next message of an idle client, and sends it notifications meanwhile.
pub(super) async fn request(io: &mut Io, inbox: &Inbox) -> Result<Request, Stop> {
    // Also a client that is never idle must learn of a loss.
    if let Poll::Ready(Err(loss)) = inbox.poll_arrival(Waker::noop()) {
        return Err(Stop::Fatal(loss));
    }
    loop {
        tokio::select! {
            biased;
            request = io.request() => return request,
            arrival = poll_fn(|task| inbox.poll_arrival(task.waker())) => arrival.map_err(Stop::Fatal)?,
        }
        send(io, inbox);
        io.flush().await?;
        interrupt::settle();
    }
}
