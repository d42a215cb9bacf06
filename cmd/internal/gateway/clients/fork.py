"""Checks what a forked child can do with its parent's lock."""

import os
import sqlite3
import sys
import traceback
import unittest

import fencelock


class Fork(unittest.TestCase):
    def fork_under_lock(self, child):
        """Runs child in a process that then leaves the "with" block, and returns how it has left."""
        parent = os.getpid()
        code = 0
        try:
            with fencelock.lock("scheduler") as lock:
                lock.put("by", "parent")
                if os.fork() == 0:
                    child(lock)
                else:
                    _, status = os.wait()
                    with self.assertRaises(fencelock.LockedError), fencelock.lock("scheduler", timeout=0):
                        pass
                    self.assertEqual(lock.get("by"), b"parent")
        except BaseException as error:
            if os.getpid() == parent:
                raise
            traceback.print_exc()
            code = {SystemExit: 1, fencelock.FencelockError: 2}.get(type(error), 3)
        if os.getpid() != parent:
            os._exit(code)
        return ["silently", "exited", "refused", "failed"][os.WEXITSTATUS(status)]

    def test_exit(self):
        self.assertEqual(self.fork_under_lock(lambda lock: sys.exit()), "exited")

    def test_end_of_the_block(self):
        self.assertEqual(self.fork_under_lock(lambda lock: None), "refused")

    def test_use(self):
        def child(lock):
            for use in (
                lock.check,
                lambda: lock.lost,
                lambda: lock.headers,
                lambda: lock.get("by"),
                lambda: lock.put("by", "child"),
                lambda: lock.transaction(sqlite3.connect(":memory:")),
            ):
                self.assertRaisesRegex(fencelock.FencelockError, "take the lock after the fork", use)
            with fencelock.lock("the child's own") as own:
                own.put("by", "child")
            sys.exit()

        self.assertEqual(self.fork_under_lock(child), "exited")


unittest.main()
