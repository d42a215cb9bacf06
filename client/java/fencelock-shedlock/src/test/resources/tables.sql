CREATE TABLE accounts (id bigint PRIMARY KEY, balance int NOT NULL);
CREATE TABLE shedlock (name text PRIMARY KEY, lock_until timestamp NOT NULL, locked_at timestamp NOT NULL, locked_by text NOT NULL);
