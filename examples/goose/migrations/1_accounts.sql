-- +goose Up
CREATE TABLE accounts (id integer PRIMARY KEY, balance integer NOT NULL);
INSERT INTO accounts VALUES (42, 100);

-- +goose Down
DROP TABLE accounts;
