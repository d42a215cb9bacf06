package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// MinFree is the fraction of the quota that must be free before an alarm is cleared. With less, the
// alarm would soon be raised again.
const MinFree = 0.1

// agreementTimeout is how long to wait for the members to disarm a CORRUPT alarm. They compare their data once per election timeout.
const agreementTimeout = 3 * time.Second

// Alarm is an alarm that a member has raised.
type Alarm struct {
	Type     pb.AlarmType // NOSPACE: the store is full; CORRUPT: the members' data differ
	MemberID uint64       // 0 if it is unknown which member is damaged
	Member   string       // as in [Member.String]; empty if the ID is not that of a listed member
}

// String says what was raised, and by whom.
func (a Alarm) String() string {
	switch {
	case a.Member != "":
		return fmt.Sprintf("alarm %v, raised by member %s", a.Type, a.Member)
	case a.MemberID != 0:
		return fmt.Sprintf("alarm %v, raised by a former member (id %x)", a.Type, a.MemberID)
	}
	return fmt.Sprintf("alarm %v", a.Type)
}

// splitAlarms separates the alarms from the other errors in etcd's response to Status, which has both as text.
func splitAlarms(texts []string) (alarms []Alarm, others []string) {
	for _, text := range texts {
		var a pb.AlarmMember
		if prototext.Unmarshal([]byte(text), &a) == nil && a.Alarm != pb.AlarmType_NONE {
			alarms = append(alarms, Alarm{Type: a.Alarm, MemberID: a.MemberID})
		} else {
			others = append(others, text)
		}
	}

	slices.SortFunc(alarms, func(a, b Alarm) int { return cmp.Or(cmp.Compare(a.Type, b.Type), cmp.Compare(a.MemberID, b.MemberID)) })
	return alarms, others
}

// nameAlarms sets the Member of each alarm.
func (l List) nameAlarms(alarms []Alarm) {
	for i, a := range alarms {
		if m, ok := l.ByID(a.MemberID); ok {
			alarms[i].Member = m.String()
		}
	}
}

// Alarms returns the active alarms, without the names of their members.
func (c *Client) Alarms(ctx context.Context) ([]Alarm, error) {
	resp, err := read(ctx, c, "list the alarms", c.etcd.AlarmList)
	if err != nil {
		return nil, err
	}

	var alarms []Alarm
	for _, a := range resp.Alarms {
		alarms = append(alarms, Alarm{Type: a.Alarm, MemberID: a.MemberID})
	}
	return alarms, nil
}

// ClearAlarms frees space in a full store and clears its alarms: it compacts, defragments and
// disarms. It fails and leaves the alarms in place if less than a tenth of the quota is free
// afterward, if the members' data differ, or if a purge is unfinished.
func (c *Client) ClearAlarms(ctx context.Context) ([]Defragmented, error) {
	alarms, err := c.awaitAgreement(ctx)
	if err != nil || len(alarms) == 0 {
		return nil, err
	}
	if err := c.checkPurges(ctx); err != nil {
		return nil, err
	}

	if err := c.compact(ctx); err != nil {
		return nil, err
	}
	results, err := c.defragment(ctx)
	if err != nil {
		return nil, err
	}

	if err := checkRoom(results); err != nil {
		return results, err
	}
	return results, c.disarm(ctx)
}

// checkRoom returns an error if a member has less than MinFree of its quota left. It does not advise deleting records
// if they fit into another member's quota.
func checkRoom(members []Defragmented) error {
	var states []State
	var highest int64
	for _, m := range members {
		states = append(states, m.State)
		highest = max(highest, m.Quota)
	}

	fits := func(size, quota int64) bool { return quota <= 0 || float64(size) <= (1-MinFree)*float64(quota) }
	for _, m := range members {
		if fits(m.After, m.Quota) {
			continue
		}

		advice := `find what fills it with "fencelock store usage" and delete that with "fencelock store purge", ` +
			"or restart the members with a larger --quota"
		if fits(m.After, highest) {
			advice = fmt.Sprintf("the quotas differ (%s), so restart the members that have less with --quota %s",
				DifferentQuotas(states), input.SizeText(highest))
		}
		return fmt.Errorf("the alarm stays: after compaction and defragmentation member %s still needs %d of %d bytes; %s, then try again",
			m, m.After, m.Quota, advice)
	}
	return nil
}

// awaitAgreement returns the alarms once none of them is CORRUPT. Only the members disarm that alarm, when their hashes agree.
func (c *Client) awaitAgreement(ctx context.Context) ([]Alarm, error) {
	for deadline := time.Now().Add(agreementTimeout); ; {
		alarms, err := c.Alarms(ctx)
		if err != nil || !slices.ContainsFunc(alarms, func(a Alarm) bool { return a.Type == pb.AlarmType_CORRUPT }) {
			return alarms, err
		}
		if time.Now().After(deadline) || !wait.Sleep(ctx, retryDelay) {
			return nil, errors.New("members have different data, and clearing the alarm would only hide it; it ends by itself " +
				`when a majority agrees: start all members, and replace any that stops or that "fencelock alarm list" names; ` +
				"if no majority agrees, restore a snapshot")
		}
	}
}

// checkPurges returns an error if a lock in any namespace has records but no fence. Every write of a record also puts the fence,
// so such a lock was closed by a purge in a full store. Only the alarm keeps its next holder from seeing the remaining records.
func (c *Client) checkPurges(ctx context.Context) error {
	fences := map[string]bool{} // a fence sorts before its records
	return c.eachKey(ctx, wholeStore, true, func(kv *mvccpb.KeyValue) error {
		key := string(kv.Key)
		meanings := slices.Collect(keys.ParseAny(key))
		if slices.ContainsFunc(meanings, func(k keys.Key) bool { return k.Type == keys.FenceKey }) {
			fences[key] = true
		}

		// In another namespace, the same key may be a claim or a note, which needs no fence.
		harmless := func(k keys.Key) bool { return k.Type != keys.RecordKey || fences[k.Space.Fence(k.Name)] }
		if len(meanings) == 0 || slices.ContainsFunc(meanings, harmless) {
			return nil
		}
		return fmt.Errorf("the alarm stays: the purge of the lock %q in the namespace %q is unfinished, and its next holder "+
			`would find a part of its records; finish it with "fencelock store purge", then try again`, meanings[0].Name, meanings[0].Space)
	})
}

// compact discards all old revisions, and waits until their space has been freed.
func (c *Client) compact(ctx context.Context) error {
	states, err := c.surveyAll(ctx)
	if err != nil {
		return err
	}

	var revision int64
	for _, s := range states {
		revision = max(revision, s.Revision)
	}

	ctx, cancel := context.WithTimeout(ctx, rewriteTimeout)
	defer cancel()
	_, err = c.etcd.Compact(ctx, revision, clientv3.WithCompactPhysical())
	if errors.Is(err, rpctypes.ErrCompacted) {
		return nil
	}
	return c.explain("compact", err, mayWrite)
}

// disarm clears the NOSPACE alarms. It lists them again, because each member raises its own, and
// some do so a little later.
func (c *Client) disarm(ctx context.Context) error {
	alarms, err := c.Alarms(ctx)
	if err != nil {
		return err
	}

	for _, a := range alarms {
		if a.Type != pb.AlarmType_NOSPACE {
			continue
		}
		err := c.write(ctx, "clear the alarm NOSPACE", func(ctx context.Context) (any, error) {
			return c.etcd.AlarmDisarm(ctx, &clientv3.AlarmMember{MemberID: a.MemberID, Alarm: a.Type})
		})
		if err != nil {
			return err
		}
	}
	return nil
}
