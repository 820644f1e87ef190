//! Subscriptions.

use meridian_sql_types::SqlResult;

use super::Parser;
use crate::ast::*;

impl Parser<'_> {
    /// `CREATE`, `ALTER` or `DROP SUBSCRIPTION`
    pub(super) fn subscription(&mut self) -> SqlResult<Statement> {
        let verb = self.advance();
        self.expect("subscription")?;
        let if_exists = verb == "drop" && self.eat_phrase("if exists");
        let name = self.name()?;
        let action = match verb {
            "create" => {
                self.expect("connection")?;
                let connection = self.string()?;
                self.expect("publication")?;
                SubscriptionAction::Create {
                    connection,
                    publications: self.list(Self::name)?,
                    options: self.storage_parameters()?,
                }
            }
            "alter" => SubscriptionAction::Alter(self.subscription_change()?),
            _ => {
                // Nothing depends on a subscription.
                self.cascade();
                SubscriptionAction::Drop { if_exists }
            }
        };
        Ok(Statement::Subscription(Box::new(SubscriptionStatement {
            name,
            action,
        })))
    }

    fn subscription_change(&mut self) -> SqlResult<SubscriptionChange> {
        let edits = [
            ("set publication", MemberChange::Set),
            ("add publication", MemberChange::Add),
            ("drop publication", MemberChange::Drop),
        ];
        Ok(if let Some(edit) = self.choice(&edits) {
            SubscriptionChange::Publications {
                edit,
                names: self.list(Self::name)?,
                options: self.storage_parameters()?,
            }
        } else if self.eat("connection") {
            SubscriptionChange::Connection(self.string()?)
        } else if self.eat_phrase("refresh publication") {
            SubscriptionChange::Refresh(self.storage_parameters()?)
        } else if self.eat("set") {
            SubscriptionChange::Set(self.tuple(Self::storage_parameter)?)
        } else if self.eat("skip") {
            SubscriptionChange::Skip(self.tuple(Self::storage_parameter)?)
        } else if self.eat_phrase("owner to") {
            SubscriptionChange::Owner(self.role()?)
        } else if self.eat_phrase("rename to") {
            SubscriptionChange::Rename(self.name()?)
        } else {
            SubscriptionChange::Enable(self.expect_choice(&[("enable", true), ("disable", false)])?)
        })
    }
}
