//! Writing inherited bars to the stream's own log.

use super::Owner;
use crate::stream::map_reports;

impl Owner {
    /// Appends records for some more inherited bars. Once all are committed, the range map can drop
    /// them.
    pub(super) fn adopt_inherited_bars(&mut self) {
        if !self.is_serving() || !self.has_room() {
            return;
        }
        let Some(mut bars) = self.inherited_bars.take() else {
            return;
        };
        for txn in bars.take_batch() {
            if let Some(lsn) = self.adjudication.move_bar_to_own_log(txn) {
                self.append_barred(lsn, txn);
                bars.on_appended(lsn);
            }
        }
        if bars.are_settled(self.log.committed()) {
            map_reports::settled(&self.ctx, self.stream);
        } else {
            self.inherited_bars = Some(bars);
        }
    }
}
