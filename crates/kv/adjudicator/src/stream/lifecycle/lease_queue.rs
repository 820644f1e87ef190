//! Requests that wait until the lease is renewed.

use std::collections::VecDeque;

use crate::request::{Question, Work};

/// Questions that may wait.
const MAX_QUESTIONS: usize = 1_024;

/// The requests that one owner cannot answer without a valid lease.
#[derive(Default)]
pub(in crate::stream) struct LeaseQueue {
    /// The commit or lock request that was read when the lease had run out. Later ones stay in the
    /// stream's queue.
    commit: Option<Work>,
    questions: VecDeque<Question>,
}

impl LeaseQueue {
    pub(in crate::stream) fn is_empty(&self) -> bool {
        self.commit.is_none() && self.questions.is_empty()
    }

    pub(in crate::stream) fn has_commit(&self) -> bool {
        self.commit.is_some()
    }

    pub(in crate::stream) fn set_commit(&mut self, work: Work) {
        self.commit = Some(work);
    }

    pub(in crate::stream) fn take_commit(&mut self) -> Option<Work> {
        self.commit.take()
    }

    pub(in crate::stream) fn has_questions(&self) -> bool {
        !self.questions.is_empty()
    }

    /// Adds a question; returns it if too many wait.
    pub(in crate::stream) fn add_question(&mut self, question: Question) -> Option<Question> {
        if self.questions.len() >= MAX_QUESTIONS {
            return Some(question);
        }
        self.questions.push_back(question);
        None
    }

    pub(in crate::stream) fn take_questions(&mut self) -> VecDeque<Question> {
        std::mem::take(&mut self.questions)
    }
}
