/* The fence, for spin: no acknowledged update is lost, whoever pauses, and wherever a
 * holder has handed its sequencer. Every atomic is one transaction of etcd; between any two
 * of them a process may pause for any time. This is the fence of the fenced key-value store, which
 * can check the claim itself. The fences that compare tokens (SQL, Redis, files) are not modeled.
 *
 * protocol_test.go checks the model, then checks it again with each rule disabled:
 *   NOCLAIM     a write does not check that its claim holds
 *   NOFENCE     a write with a sequencer that was passed on does not compare the fence
 *   NOPUT       a write does not put the fence
 *   NOQUEUE     an Update without a claim does not check that the queue is empty
 *   NOCONFLICT  an Update without a claim does not compare the fence
 *   NOABSENT    an Update without a claim also runs if there is no fence
 *   NOFREE      a fence is removed although its lock has a claim
 *   NOEMPTY     a fence is removed although its lock has records
 *   NOEVIDENCE  a service believes the writer's key although it may have been removed
 *   NOPURGE     a purge deletes the records, but not the fence
 *   NOCLOSE     a purge in batches does not close the lock first
 *   NOLASTING   the claim that closes it has a lease
 *
 * With LOCKS=2 there is a second lock, and a teller who commits transfers under both takes the place
 * of the service. A transfer is applied at most once, and nobody sees half of one. Its rules are:
 *   NOCLAIM2    a commit does not check that its claim on the second lock holds
 *   NOFENCE2    a commit does not compare the second fence
 *   NOPUT2      a commit does not put the second fence
 *   NODECIDE    the teller reads while the outcome of a commit is unknown
 *
 * With REMOTE=1, a caller updates the record over HTTP, with a request ID that another caller uses too. The request
 * has one outcome, what a member answers is true, and nothing is applied after the caller's next read. Its rules are:
 *   NOMARK      the request's number does not record that its commit was applied
 *   NOSPEND     a commit is reported as refused before its number is used up
 *   NOSESSION   a commit does not check that its session is open
 *   NOWAIT      the caller reads while the outcome of its commit is unknown
 *   NOTOGETHER  the request ID is stored by a commit of its own
 *   NODECLINE   a decline is not stored
 */
mtype = { NONE, NOCLAIM, NOFENCE, NOPUT, NOQUEUE, NOCONFLICT, NOABSENT, NOFREE, NOEMPTY, NOEVIDENCE, NOPURGE, NOCLOSE, NOLASTING }
mtype = { NOCLAIM2, NOFENCE2, NOPUT2, NODECIDE }
mtype = { NOMARK, NOSPEND, NOSESSION, NOWAIT, NOTOGETHER, NODECLINE }
#ifndef OFF
#define OFF NONE
#endif
#ifndef LOCKS
#define LOCKS 1
#endif
#ifndef REMOTE
#define REMOTE 0
#endif
#ifndef HOLDERS
#define HOLDERS (3 - LOCKS)     /* of the first lock alone */
#endif
#ifndef ROUNDS
#define ROUNDS 2                /* operations under each claim */
#endif

byte claim;                     /* the token of the claim that is first in the queue; 0: nobody waits */
byte tokens;                    /* issued so far */
byte revision = REMOTE;         /* how often the fence was put */
byte fence = REMOTE;            /* its mod revision; 0: there is none */
byte created = REMOTE;          /* its create revision */
bool record = REMOTE;           /* the record exists; with REMOTE it does from the start, which saves a holder */
bool partial;                   /* a purge has deleted some of the records, and nobody may see the rest */
bool noSpace;                   /* the store is full, so nobody can put a claim */
bool named;                     /* the writer's key names the write that the service is waiting for */
byte version;                   /* of the record: how many writes it has seen */
byte acked;                     /* the latest version whose writer was told so */

chan ask = [0] of { byte };     /* a holder hands its sequencer to a service, */
chan told = [0] of { bit };     /* and waits until that has answered, or was given up */

typedef Late { bool pending; byte token, readVersion, readFence }
Late late;                      /* a write that the service abandoned, still in flight */

#define PURGE 255               /* the claim of a purge */
#define HELD(t) (OFF == NOCLAIM || claim == t)

inline apply(base, answered) {
	assert(base >= acked);  /* or it overwrites an acknowledged update that it has not seen */
	version++;
	if
	:: answered -> acked = version
	:: else
	fi;
	if
	:: record = true
	:: record = false
	fi;
	if
	:: OFF == NOPUT && fence != 0
	:: else -> revision++; created = (fence == 0 -> revision : created); fence = revision
	fi
}

active [HOLDERS] proctype Holder() {
	byte t, readVersion, n;
	atomic { claim == 0 && !noSpace -> tokens++; t = tokens; claim = t }
	do
	:: n < ROUNDS -> n++;
		if
		:: ask ! t; told ? _
		:: atomic { claim == t -> assert(!partial); readVersion = version }
		   atomic {
			if
			:: HELD(t) -> apply(readVersion, true)
			:: else
			fi
		   }
		:: claim != t -> break
		fi
	:: break
	od;
	atomic {
		if
		:: claim == t -> claim = 0
		:: else
		fi
	}
}

#if REMOTE
#define PAID 1
#define DECLINED 2
byte stored;                    /* the outcome under the request ID; 0: there is none */
byte outcome;                   /* the outcome that took effect, or that a caller was told */
bool open = true;               /* the caller's session */

/* A numbered request of that session. Copies of it may arrive at any time, and any number of times. */
typedef Numbered { bool sent, spent, marked, applied, over; byte token, readVersion, readFence, result }
Numbered request[2];            /* the commit without the lock, and the one under it */

inline decide(what) {
	assert(outcome == 0 || outcome == what);
	outcome = what
}

/* The commit of an update with the request ID. A decline changes no record, but puts the fence. */
inline store(base, said) {
	assert(outcome == 0);
	decide(said);
	stored = (OFF == NOTOGETHER -> stored : said);
	if
	:: said == PAID -> apply(base, true)
	:: else -> revision++; created = (fence == 0 -> revision : created); fence = revision
	fi
}

/* Token 0 stands for an empty queue. */
inline arrive(r) {
	if
	:: (open || OFF == NOSESSION) && !r.spent && claim == r.token && fence == r.readFence ->
		assert(!r.over);
		r.spent = true; r.marked = (OFF != NOMARK); r.applied = true;
		store(r.readVersion, r.result)
	:: else
	fi
}

active proctype Caller() {
	byte t, n;
	do
	:: n < 2 ->
		atomic {
			if
			:: claim == t && (t != 0 || fence != 0) ->
				assert(!partial);
				request[n].token = t; request[n].readVersion = version; request[n].readFence = fence;
				if
				:: stored != 0 -> decide(stored); break
				:: stored == 0 -> request[n].result = PAID
				:: stored == 0 -> request[n].result = DECLINED
				fi
			:: else -> goto next
			fi
		}
		if
		:: OFF == NODECLINE && request[n].result == DECLINED -> decide(DECLINED); break
		:: else -> request[n].sent = true
		fi;
		if
		:: atomic { arrive(request[n]) }        /* a member sends it, uses up the number, and reads the number's slot */
		   atomic { request[n].spent = request[n].spent || (open && OFF != NOSPEND) }
		   atomic {
			assert(!open || request[n].marked == request[n].applied);
			request[n].over = true;
			if
			:: open && request[n].marked -> break
			:: else
			fi
		   }
		:: OFF == NOWAIT -> request[n].over = true
		fi;
next:		n++;
		if
		:: atomic { n < 2 && claim == 0 && !noSpace -> tokens++; t = tokens; claim = t }
		:: break
		fi
	:: else -> break
	od
}

/* Another copy of the same request, in a process that commits through its own session. */
active proctype Copy() {
	byte readVersion, readFence, result;
end:	atomic { claim == 0 && fence != 0 && stored == 0 -> readVersion = version; readFence = fence }
	atomic {
		if
		:: result = PAID
		:: result = DECLINED
		fi;
		if
		:: claim == 0 && fence == readFence -> store(readVersion, result)
		:: else
		fi
	}
}
#elif LOCKS == 1
active proctype Service() {
	byte t, readVersion, readFence;
end:	do
	:: ask ? t ->
		if
		:: atomic { claim == t -> assert(!partial); readVersion = version; readFence = fence }
		   if
		   :: atomic {
			if
			:: HELD(t) && (OFF == NOFENCE || fence == readFence) -> apply(readVersion, true)
			:: else
			fi
		      }
		   :: /* A duplicate is applied, and the original fails its compare: was the write applied? */
		      atomic { HELD(t) && fence == readFence -> apply(readVersion, false); named = true }
		      atomic {
			if
			:: OFF == NOEVIDENCE || claim == t || fence != 0 && created <= readFence -> assert(named)
			:: else         /* it asks the history, or reports that the outcome is unknown */
			fi;
			named = false
		      }
		   :: atomic { !late.pending -> late.pending = true; late.token = t; late.readVersion = readVersion; late.readFence = readFence }
		   fi
		:: claim != t
		fi;
		atomic { told ! 0; t = 0; readVersion = 0; readFence = 0 }
	od
}
#else
byte claim2, tokens2, fence2, version2, acked2; /* the second lock, which nobody purges */
byte transfers;                 /* applied so far; each changes a record of both locks */

/* The teller's latest commit. Copies of it may arrive at any time, and any number of times. */
typedef Commit { bool sent, applied, refused; byte token, token2, readVersion, readVersion2, readFence, readFence2 }
Commit commit;

inline apply2(base, answered, putFence) {
	assert(base >= acked2);
	version2++;
	if
	:: answered -> acked2 = version2
	:: else
	fi;
	if
	:: putFence -> fence2++
	:: else
	fi
}

inline deliver(answered) {
	if
	:: claim == commit.token && fence == commit.readFence &&
	   (OFF == NOCLAIM2 || claim2 == commit.token2) && (OFF == NOFENCE2 || fence2 == commit.readFence2) ->
		assert(!commit.applied && !commit.refused);     /* any answer to any copy is final */
		commit.applied = true;
		transfers++;
		apply(commit.readVersion, answered);
		apply2(commit.readVersion2, answered, OFF != NOPUT2)
	:: else -> commit.refused = true
	fi
}

inline acquireBoth() {
	atomic { claim == 0 && !noSpace -> tokens++; t = tokens; claim = t }
	atomic { claim2 == 0 -> tokens2++; t2 = tokens2; claim2 = t2 }
}

/* A holder of both locks, who reaches the store through members that keep no state. */
active proctype Teller() {
	byte t, t2, readVersion, readVersion2, readFence, readFence2, seen, n;
	acquireBoth();
	do
	:: n < ROUNDS -> n++;
		if
		:: atomic { claim == t -> assert(!partial); readVersion = version; readFence = fence; seen = transfers }
		:: claim != t -> break
		fi;
		if
		:: atomic { claim2 == t2 -> assert(seen == transfers); readVersion2 = version2; readFence2 = fence2 }
		:: claim2 != t2 -> break
		fi;
		d_step {
			commit.sent = true; commit.applied = false; commit.refused = false;
			commit.token = t; commit.readVersion = readVersion; commit.readFence = readFence;
			commit.token2 = t2; commit.readVersion2 = readVersion2; commit.readFence2 = readFence2;
			readVersion = 0; readVersion2 = 0; readFence = 0; readFence2 = 0; seen = 0
		}
		if
		:: atomic { deliver(true) }     /* a library repeats the request until it is answered */
		:: n < ROUNDS -> acquireBoth()  /* a script takes the locks again, once they have ended */
		:: OFF == NODECIDE
		fi
	:: break
	od
}

/* Somebody else writes under the second lock: its next holder, or a service that was handed its sequencer. */
active proctype Neighbor() {
	byte t2, readVersion, readFence;
	bool delegated;
end:	atomic {
		if
		:: claim2 == 0 -> tokens2++; claim2 = tokens2
		:: claim2 != 0 -> delegated = true
		fi;
		t2 = claim2; readVersion = version2; readFence = fence2
	}
	atomic {
		if
		:: claim2 == t2 && (!delegated || fence2 == readFence) -> apply2(readVersion, true, true)
		:: else
		fi;
		t2 = 0; readVersion = 0; readFence = 0; delegated = false
	}
}
#endif

/* An update without a claim, while nobody waits for the lock. */
active [1 - REMOTE] proctype Updater() {
	byte readVersion, readFence;
end:	atomic { claim == 0 && (OFF == NOABSENT || fence != 0) -> assert(!partial); readVersion = version; readFence = fence }
	atomic {
		if
		:: (OFF == NOQUEUE || claim == 0) && (OFF == NOCONFLICT || fence == readFence) -> apply(readVersion, true)
		:: else
		fi
	}
}

/* The leader removes a fence, or an operator purges the lock, with or without its claim. The
 * leader also compares that the fence has not changed since its scan, which only narrows this.
 *
 * A purge in batches may pause for any time, which is the same as being interrupted and run again.
 * Nobody breaks its claim, or clears the alarm of a full store, before it has finished. */
active proctype Remover() {
end:	if
	:: atomic { fence != 0 && (OFF == NOFREE || claim == 0) && (OFF == NOEMPTY || !record) ->
		assert(!record);        /* the leader tells a record from a note by its fence */
		fence = 0; created = 0; named = false
	   }
	:: atomic { record ->
		claim = 0; record = false; version++; acked = version;
		if
		:: OFF == NOPURGE
		:: else -> fence = 0; created = 0; named = false
		fi
	   }
	:: atomic { record ->
		if
		:: claim = (OFF == NOCLOSE -> 0 : PURGE)
		:: noSpace = true; claim = 0; fence = 0; created = 0
		fi
	   }
	   atomic { partial = true; version++; acked = version }
	   atomic { partial = false; record = false; fence = 0; created = 0; named = false; claim = 0; noSpace = false }
	fi
}

/* Leases end at any time, and a delayed write may be applied at any time, or never. */
active proctype World() {
end:	do
	:: atomic { claim != 0 && (OFF == NOLASTING || claim != PURGE) -> claim = 0 }
	:: atomic { late.pending ->
		if
		:: HELD(late.token) && (OFF == NOFENCE || fence == late.readFence) -> apply(late.readVersion, false)
		:: else
		fi;
		late.pending = false; late.token = 0; late.readVersion = 0; late.readFence = 0
	   }
#if REMOTE
	:: atomic { open -> open = false }
	:: atomic { request[0].sent -> arrive(request[0]) }
	:: atomic { request[1].sent -> arrive(request[1]) }
#endif
#if LOCKS == 2
	:: atomic { claim2 != 0 -> claim2 = 0 }
	:: atomic { commit.sent -> deliver(false) }
#endif
	od
}
