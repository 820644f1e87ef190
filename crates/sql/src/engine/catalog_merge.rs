//! Lets an open transaction follow the schema changes that others have committed.
