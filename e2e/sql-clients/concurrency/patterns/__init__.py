"""Concurrent transactions as ORMs, job queues and migration tools write them for PostgreSQL."""
