package traffic

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// register is the value of most keys. The zero value means the key does not exist.
type register struct {
	number int64
	id     string // the identity of the write that stored the value
}

func (r register) String() string { return fmt.Sprintf("%d %s", r.number, r.id) }

func parseRegister(text string) (register, error) {
	number, id, ok := strings.Cut(text, " ")
	n, err := strconv.ParseInt(number, 10, 64)
	if !ok || err != nil || id == "" {
		return register{}, fmt.Errorf("%w: %q is not a register", errGarbled, text)
	}
	return register{n, id}, nil
}

// round reads, thinks and writes once. Shared holders only read.
func (p *part) round(ctx context.Context) {
	switch history.Workload(p.lock) {
	case "counter", history.Readers:
		p.count(ctx)
	case "list":
		p.append(ctx)
	case "set":
		p.change(ctx)
	case "bank":
		p.transfer(ctx)
	case history.Accounts:
		p.useAccount(ctx)
	}
}

// prepareWrite thinks, serves any requested standstill, and reports whether the round may write.
func (p *part) prepareWrite(ctx context.Context) bool {
	if p.mode == history.Shared {
		return false
	}
	p.think(ctx)
	if p.aimed(p.lock) {
		p.still.arrive()
	}
	return true
}

func (p *part) read(key string) (now register, ok bool) {
	ok = p.do(history.Event{Kind: history.Get, Key: key}, func(ctx context.Context, e *history.Event) error {
		text, err := p.store.Get(ctx, key)
		if err != nil || text == "" {
			return err
		}
		if now, err = parseRegister(text); err != nil {
			return err
		}
		e.Seen, e.Sum = now.id, now.number
		return nil
	})
	return now, ok
}

// write writes a number to a register, replacing the value that was read there.
func (p *part) write(key string, number int64, over register) (now register, ok bool) {
	ok = p.do(history.Event{Kind: history.Put, Key: key, Prev: over.id}, func(ctx context.Context, e *history.Event) error {
		now = register{number, e.Value}
		return p.store.Put(ctx, key, now.String())
	})
	return now, ok
}

func (p *part) count(ctx context.Context) {
	now, ok := p.read("n")
	if ok && p.prepareWrite(ctx) {
		p.write("n", now.number+1, now)
	}
}

const (
	accounts       = 5
	firstBalance   = 100
	maxTransferred = 20

	lastKey = "last"
)

func accountKey(i int) string { return fmt.Sprintf("account/%d", i) }

func bankKeys() []string {
	keys := []string{lastKey}
	for i := range accounts {
		keys = append(keys, accountKey(i))
	}
	return keys
}

// transfer moves money from one account to another, and writes the identity of the
// transfer in the same step. The first holder opens the accounts.
func (p *part) transfer(ctx context.Context) {
	now, ok := p.readBank()
	if !ok || !p.prepareWrite(ctx) {
		return
	}

	changes := map[string]int64{lastKey: 0}
	if len(now) == 0 {
		for i := range accounts {
			changes[accountKey(i)] = firstBalance
		}
	} else {
		i := p.rand.IntN(accounts)
		from, to := accountKey(i), accountKey((i+1+p.rand.IntN(accounts-1))%accounts)
		amount := min(now[from].number, 1+p.rand.Int64N(maxTransferred))
		changes[from], changes[to] = now[from].number-amount, now[to].number+amount
	}

	p.do(history.Event{Kind: history.Apply, Key: lastKey, Prev: now[lastKey].id}, func(ctx context.Context, e *history.Event) error {
		values := map[string]string{}
		for key, number := range changes {
			values[key] = register{number, e.Value}.String()
		}
		return p.store.Apply(ctx, values)
	})
}

// readBank reads everything atomically.
func (p *part) readBank() (now map[string]register, ok bool) {
	ok = p.do(history.Event{Kind: history.List}, func(ctx context.Context, e *history.Event) error {
		found, err := p.store.List(ctx, "")
		if err != nil {
			return err
		}

		now = map[string]register{}
		for key, text := range found {
			if now[key], err = parseRegister(text); err != nil {
				return err
			}
			e.Sum += now[key].number
		}
		e.Seen = now[lastKey].id
		return nil
	})
	return now, ok
}

// maxItems is the length of a list at which the next chapter begins.
const maxItems = 32

// chapterKey is the register with the number of the current list.
const chapterKey = "chapter"

func listKey(chapter int64) string { return fmt.Sprintf("list/%d", chapter) }

// append adds an item to the current list, or begins the next one.
func (p *part) append(ctx context.Context) {
	if p.chapter.id == "" && !p.findChapter() {
		return
	}

	items, ok := p.readList(p.chapter.number)
	if !ok || !p.prepareWrite(ctx) {
		return
	}
	if len(items) >= maxItems {
		p.beginChapter()
		return
	}

	last := ""
	if len(items) > 0 {
		last = items[len(items)-1]
	}
	key := listKey(p.chapter.number)
	p.do(history.Event{Kind: history.Put, Key: key, Prev: last}, func(ctx context.Context, e *history.Event) error {
		text, err := json.Marshal(append(items, e.Value))
		if err != nil {
			return err
		}
		return p.store.Put(ctx, key, string(text))
	})
}

// findChapter reads the current chapter. The first holder begins the first one.
func (p *part) findChapter() bool {
	now, ok := p.read(chapterKey)
	p.chapter = now
	if ok && now.id == "" && p.mode != history.Shared {
		return p.beginChapter()
	}
	return ok && now.id != ""
}

// beginChapter begins the next list. In a document, this removes the oldest list, so it
// is read here for the last time.
func (p *part) beginChapter() bool {
	number := p.chapter.number + 1
	if oldest := number - keptLists; inDocument(p.lock) && oldest > 0 {
		if _, ok := p.readList(oldest); !ok {
			return false
		}
	}

	next, ok := p.write(chapterKey, number, p.chapter)
	if ok {
		p.chapter = next
	}
	return ok
}

// readList reads the items of a list. There are none before the first chapter.
func (p *part) readList(chapter int64) (items []string, ok bool) {
	key := listKey(chapter)
	ok = p.do(history.Event{Kind: history.Get, Key: key}, func(ctx context.Context, e *history.Event) error {
		text, err := p.store.Get(ctx, key)
		if err != nil || text == "" {
			return err
		}

		if err := json.Unmarshal([]byte(text), &items); err != nil {
			return fmt.Errorf("%w: %w", errGarbled, err)
		}
		if len(items) > 0 {
			e.Items, e.Seen = items, items[len(items)-1]
		}
		return nil
	})
	return items, ok
}

const (
	// maxElements is the maximum size of the set.
	maxElements = 40

	// removes is the percentage of holders that remove an element from a smaller set.
	removes = 45

	elementPrefix = "e/"
)

// change adds an element to the set, or removes one.
func (p *part) change(ctx context.Context) {
	elements, ok := p.readSet()
	if !ok || !p.prepareWrite(ctx) {
		return
	}

	if len(elements) >= maxElements || (len(elements) > 0 && p.percent(removes)) {
		p.remove(elements[p.rand.IntN(len(elements))])
		return
	}
	p.do(history.Event{Kind: history.Add}, func(ctx context.Context, e *history.Event) error {
		return p.store.Put(ctx, elementPrefix+e.Value, e.Value)
	})
}

func (p *part) remove(element string) {
	p.do(history.Event{Kind: history.Delete, Value: element}, func(ctx context.Context, e *history.Event) error {
		return p.store.Delete(ctx, elementPrefix+element)
	})
}

func (p *part) readSet() (elements []string, ok bool) {
	ok = p.do(history.Event{Kind: history.List}, func(ctx context.Context, e *history.Event) error {
		found, err := p.store.List(ctx, elementPrefix)
		if err != nil {
			return err
		}
		elements = slices.Sorted(maps.Values(found))
		e.Items = elements
		return nil
	})
	return elements, ok
}

// IdentityOf returns the identity of the write that has stored a value under a key. It returns ""
// for the accounts of a bank, which are written together with the register "last", and for a job's last run.
func IdentityOf(key string, value []byte) string {
	switch {
	case strings.HasPrefix(key, elementPrefix):
		return string(value)
	case strings.HasPrefix(key, "list/"):
		var items []string
		if json.Unmarshal(value, &items) != nil || len(items) == 0 {
			return string(value)
		}
		return items[len(items)-1]
	case strings.HasPrefix(key, "account/"), key == keys.RunKey:
		return ""
	}
	_, id, _ := strings.Cut(string(value), " ")
	return id
}
