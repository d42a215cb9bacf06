/* The fence, for spin: no acknowledged update is lost, whoever pauses, and wherever a
 * holder has handed its sequencer. Every atomic is one transaction of etcd; between any two
 * of them a process may pause for any time. This is the fence of fencelock's own store, which
 * can check the claim itself. The fences that compare tokens (SQL, Redis, files) are not modeled.
 *
 * protocol_test.go checks the model, then checks it again with each rule disabled:
 *   NOCLAIM     a write does not check that its claim holds
 *   NOFENCE     a write with a sequencer that was passed on does not compare the fence
 *   NOPUT       a write does not put the fence
 *   NOQUEUE     an Update without a claim does not check that the queue is empty
 *   NOCONFLICT  an Update without a claim does not compare the fence
 */
mtype = { NONE, NOCLAIM, NOFENCE, NOPUT, NOQUEUE, NOCONFLICT }
#ifndef OFF
#define OFF NONE
#endif
#ifndef HOLDERS
#define HOLDERS 2
#endif
#ifndef ROUNDS
#define ROUNDS 2                /* operations under each claim */
#endif

byte claim;                     /* the token of the claim that is first in the queue; 0: nobody waits */
byte tokens;                    /* issued so far */
byte fence;                     /* how often it was put */
byte version;                   /* of the record: how many writes it has seen */
byte acked;                     /* the latest version whose writer was told so */

chan ask = [0] of { byte };     /* a holder hands its sequencer to a service, */
chan told = [0] of { bit };     /* and waits until that has answered, or was given up */

typedef Late { bool pending; byte token, readVersion, readFence }
Late late;                      /* a write that the service abandoned, still in flight */

#define HELD(t) (OFF == NOCLAIM || claim == t)

inline apply(base, answered) {
	assert(base >= acked);  /* or it overwrites an acknowledged update that it has not seen */
	version++;
	if
	:: answered -> acked = version
	:: else
	fi;
	fence = (OFF == NOPUT -> fence : fence + 1)
}

active [HOLDERS] proctype Holder() {
	byte t, readVersion, n;
	atomic { claim == 0 -> tokens++; t = tokens; claim = t }
	do
	:: n < ROUNDS -> n++;
		if
		:: ask ! t; told ? _
		:: atomic { claim == t -> readVersion = version }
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

active proctype Service() {
	byte t, readVersion, readFence;
end:	do
	:: ask ? t ->
		if
		:: atomic { claim == t -> readVersion = version; readFence = fence }
		   if
		   :: atomic {
			if
			:: HELD(t) && (OFF == NOFENCE || fence == readFence) -> apply(readVersion, true)
			:: else
			fi
		      }
		   :: atomic { !late.pending -> late.pending = true; late.token = t; late.readVersion = readVersion; late.readFence = readFence }
		   fi
		:: claim != t
		fi;
		told ! 0
	od
}

/* An update without a claim, while nobody waits for the lock. */
active proctype Updater() {
	byte readVersion, readFence;
	atomic { claim == 0 -> readVersion = version; readFence = fence }
	atomic {
		if
		:: (OFF == NOQUEUE || claim == 0) && (OFF == NOCONFLICT || fence == readFence) -> apply(readVersion, true)
		:: else
		fi
	}
}

/* Leases end at any time, and a delayed write may be applied at any time, or never. */
active proctype World() {
end:	do
	:: atomic { claim != 0 -> claim = 0 }
	:: atomic { late.pending ->
		if
		:: HELD(late.token) && (OFF == NOFENCE || fence == late.readFence) -> apply(late.readVersion, false)
		:: else
		fi;
		late.pending = false; late.token = 0; late.readVersion = 0; late.readFence = 0
	   }
	od
}
