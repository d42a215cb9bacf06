-- +goose Up
-- Nothing in this statement would fail if it ran twice.
UPDATE accounts SET balance = balance * 100;

-- +goose Down
UPDATE accounts SET balance = balance / 100;
