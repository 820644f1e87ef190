//! What the server and other nodes ask the monitor of this node.

use bytes::Bytes;
use meridian_sql_monitor::Monitor;
use meridian_sql_types::session::Refusal;

use super::Engines;

impl Engines {
    /// Answers what another SQL node has sent with `Peers::ask`. Only nodes of the cluster may
    /// get here: no privileges are checked.
    pub fn answer(&self, question: &[u8]) -> Bytes {
        self.first.monitor.answer(question)
    }

    /// See [`Monitor::is_urgent`].
    pub fn is_urgent(question: &[u8]) -> bool {
        Monitor::is_urgent(question)
    }

    /// See [`Monitor::figures`].
    pub fn figures(&self) -> Vec<(String, u64)> {
        self.first
            .monitor
            .figures(self.first.options.temp_space.as_deref())
    }

    /// Counts a client that gets no session.
    pub fn count_refusal(&self, why: Refusal) {
        self.first.monitor.count_refusal(why);
    }

    /// Counts a wrong password.
    pub fn count_failed_login(&self) {
        self.first.monitor.count_failed_login();
    }
}
