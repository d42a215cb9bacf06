package mirror

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/keys"
)

// explainBreaks changes the ends of claims to Broken, with the breaker and the reason, if changes have
// the record of their break. Only one that was put together with the deletion counts.
func (m *Mirror) explainBreaks(events []Event, changes []*clientv3.Event) {
	type put struct {
		key      string
		revision int64
	}
	records := map[put][]byte{}
	for _, e := range changes {
		if key := string(e.Kv.Key); e.Type == clientv3.EventTypePut && m.space.Parse(key).Type == keys.BreakKey {
			records[put{key, e.Kv.ModRevision}] = e.Kv.Value
		}
	}
	if len(records) == 0 {
		return
	}
	for i := range events {
		e := &events[i]
		record, err := keys.DecodeBreak(records[put{m.space.Break(e.Claim.Lock, false, e.Claim.Token), e.Revision}])
		if err == nil && (e.Kind == Released || e.Kind == Withdrawn) {
			e.Kind, e.Break = Broken, &record
		}
	}
}
