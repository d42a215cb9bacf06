/* The committer, for spin: each write of a session is applied at most once, and its caller is
 * told the truth about it, whatever is lost, late, repeated or refused. The comment of
 * package internal/engine/sessiontxn explains the rules.
 *
 * protocol_test.go checks the model, then checks it again with each rule disabled:
 *   NOCOMPARE  a request does not compare the seal's revision
 *   NONAME     the seal does not name the request that put it
 *   NOHISTORY  the history of a seal that has ended is not read
 *   NOMOVE     a refusal is reported before the seal has moved
 *   NOUNSURE   when a session ends, unanswered writes are reported as not applied
 *   NOFULL     a flat request whose compares have failed is not sent again in the full form
 */
mtype = { NONE, NOCOMPARE, NONAME, NOHISTORY, NOMOVE, NOUNSURE, NOFULL }
#ifndef OFF
#define OFF NONE
#endif
#ifndef REQUESTS
#define REQUESTS 6
#endif
#define ALL 7                   /* three writes, a bit each */
#define IFFY 1                  /* the write whose own compares hold at some times, and not at others */
#define OTHER 255               /* a process on a copy of this machine, in the same session */

byte seal = 1;                  /* its revision; 0: it has ended with its lease */
byte by[REQUESTS + 3];          /* its history: who put it, at each revision; requests count from 1 */
byte applied;                   /* writes */
byte marked;                    /* the seal's revision at which IFFY took its Else branch */

byte sent;                      /* requests that the network may deliver at any time, and again */
byte under[REQUESTS + 1];       /* the revision of the seal that a request compares */
byte has[REQUESTS + 1];         /* the writes that it carries out */
bit flat[REQUESTS + 1];         /* it has only IFFY, and compares that beside the seal */
bit bounced;                    /* a flat request has failed although the seal had not changed */

byte yes, no;                   /* what callers were told: applied; not applied, ever */

inline say_no(these) {
	no = no | ((these) & ~yes);
	assert((no & applied) == 0)
}

inline say_yes(these) {
	yes = yes | (these);
	assert((yes & ~applied) == 0)
}

active proctype Network() {
	byte r, writes;
end:	do
	:: atomic {
		sent > 0 -> select(r : 1 .. sent);
		if
		:: seal != 0 && seal < REQUESTS + 2 && (OFF == NOCOMPARE || under[r] == seal) ->
			writes = has[r];
			if
			:: !flat[r] && (writes & IFFY) -> writes = writes & ~IFFY; marked = seal + 1
			:: true
			fi;
			assert((applied & writes) == 0);  /* or it is applied twice */
			assert((no & writes) == 0);       /* or its caller was told that it never is */
			applied = applied | writes;
			writes = 0;
			seal++;
			by[seal] = r
		:: flat[r] && under[r] == seal -> bounced = 1
		:: else
		fi;
		r = 0
	   }
	od
}

active proctype Committer() {
	byte m = 1;                 /* the seal's revision, as far as it knows */
	byte refused;               /* a write that a member has refused; a copy may still be applied */
	byte unanswered;            /* writes that were sent since the seal last moved */
	byte left, name;
	do
	/* Sends what is left, or one of it: for the first time, or again, since no answer has come. */
	:: atomic {
		sent < REQUESTS && (yes | no) != ALL ->
		sent++;
		under[sent] = m;
		left = ALL & ~(yes | no);
		if
		:: refused != 0 -> has[sent] = 0        /* only moves the seal */
		:: refused == 0 -> has[sent] = left
		:: refused == 0 -> has[sent] = left & -left
		fi;
		flat[sent] = has[sent] == IFFY && !bounced;
		unanswered = unanswered | has[sent];
		left = 0
	   }
	:: atomic {
		sent > 0 && refused == 0 && under[sent] == m && (has[sent] == 1 || has[sent] == 2 || has[sent] == 4) ->
		if
		:: OFF == NOMOVE -> say_no(has[sent])
		:: else -> refused = has[sent]
		fi
	   }
	:: atomic { OFF == NOFULL && bounced -> say_no(IFFY) }
	/* Learns that the seal has changed. Nothing else that was sent under m can be applied. */
	:: atomic {
		by[m + 1] != 0 && (seal != 0 || OFF != NOHISTORY) ->
		name = by[m + 1];
		if
		:: name == OTHER && OFF != NONAME -> say_no(ALL); break
		:: else ->
			if
			:: OFF == NONAME -> name = sent
			:: else
			fi;
			if
			:: marked == m + 1 -> say_yes(has[name] & ~IFFY); say_no(IFFY)
			:: else -> say_yes(has[name])
			fi;
			say_no(refused);
			refused = 0;
			unanswered = 0;
			name = 0;
			m++
		fi
	   }
	:: atomic { seal == 0 && (by[m + 1] == 0 || OFF == NOHISTORY) -> say_no(ALL); break }
	/* Ends by its own clock, while the lease may live on. */
	:: atomic { say_no((OFF == NOUNSURE -> ALL : ALL & ~unanswered)); break }
	:: (yes | no) == ALL -> break
	od
}

active proctype World() {
	if
	:: atomic { seal != 0 && seal < REQUESTS + 2 -> seal++; by[seal] = OTHER }
	:: true
	fi;
	if
	:: seal = 0
	:: true
	fi
}
