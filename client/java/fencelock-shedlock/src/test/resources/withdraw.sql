\set ON_ERROR_STOP on
-- Once, after you have taken your lock, and outside a transaction:
CALL fencelock.next_token('accounts/42') \gset
-- Then first in each transaction:
BEGIN;
SELECT fencelock.advance('accounts/42', :token);
UPDATE accounts SET balance = balance - 10 WHERE id = 42;
COMMIT;
