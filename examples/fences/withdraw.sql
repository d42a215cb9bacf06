\set ON_ERROR_STOP on
\set token `echo "$FENCELOCK_TOKEN"`
BEGIN;
SELECT fencelock.advance('accounts/42', :'token');
UPDATE accounts SET balance = balance - 10 WHERE id = 42;
COMMIT;
