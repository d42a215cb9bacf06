package bootstrap

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"

	"github.com/fencelock/fencelock/internal/wait"
)

// maxAnswer is larger than any list of members.
const maxAnswer = 1 << 20

// asker queries the other members.
type asker struct {
	http  *http.Client
	peers []string // one entry per member, with its URLs joined by commas
}

func newAsker(tls transport.TLSInfo, self Answer) (asker, error) {
	t, err := transport.NewTransport(tls, requestTimeout)
	if err != nil {
		return asker{}, fmt.Errorf("peer TLS: %w", err)
	}
	t.DisableKeepAlives = true // etcd will soon take over the other member's port

	others := slices.DeleteFunc(slices.Clone(self.Peers), func(member string) bool { return member == self.Member })
	refuseRedirects := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return asker{&http.Client{Transport: t, CheckRedirect: refuseRedirects}, others}, nil
}

// round queries all peers at the same time.
func (a asker) round(ctx context.Context, timeout time.Duration) map[string]Heard {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	ask := func(ctx context.Context, member string) (Heard, error) { return a.ask(ctx, member), nil }
	heard := map[string]Heard{}
	for answer := range wait.Each(ctx, a.peers, ask) {
		heard[answer.From] = answer.Value
	}
	return heard
}

// ask returns the first response from one of the member's URLs.
func (a asker) ask(ctx context.Context, member string) (h Heard) {
	for u := range strings.SplitSeq(member, ",") {
		if h = a.askAt(ctx, u); !h.silent() {
			break
		}
	}
	return h
}

func (a asker) askAt(ctx context.Context, url string) Heard {
	resp, body, err := a.get(ctx, url+path)
	if err != nil {
		return Heard{Err: oneSided(err)}
	}
	if resp.StatusCode == http.StatusMisdirectedRequest {
		return Heard{Err: errors.New("the member there has another host name; give all members the same --peers")}
	}

	var answer Answer
	if resp.StatusCode == http.StatusOK && json.Unmarshal(body, &answer) == nil && answer.IncarnationID != "" {
		if answer.Protocol != protocol {
			return Heard{Err: fmt.Errorf("it runs another version of fencelock; use the same version on all members of a new cluster")}
		}
		return Heard{Answer: &answer}
	}

	etcd, list, err := a.get(ctx, url+MembersPath)
	if err != nil {
		return Heard{Err: err}
	}
	if id := etcd.Header.Get("X-Etcd-Cluster-ID"); id != "" {
		h := runningAt(id, list)
		h.Quota, _ = strconv.ParseInt(etcd.Header.Get(quotaHeader), 10, 64) // 0 without the header
		return h
	}
	return Heard{Err: fmt.Errorf("something other than fencelock answers there (HTTP status %d); correct --peers, or free that port",
		resp.StatusCode)}
}

// runningAt parses etcd's list of members. If that fails, New is empty.
func runningAt(cluster string, list []byte) Heard {
	h := Heard{Cluster: cluster}
	var members []struct {
		Name      string   `json:"name"`
		PeerURLs  []string `json:"peerURLs"`
		IsLearner bool     `json:"isLearner"`
	}
	_ = json.Unmarshal(list, &members)

	for _, m := range members {
		switch {
		case !m.IsLearner:
			h.Voters++
		case m.Name == "":
			slices.Sort(m.PeerURLs)
			h.New = append(h.New, strings.Join(m.PeerURLs, ","))
		}
	}
	return h
}

// oneSided adds a hint for when only one side uses TLS, in which case the connection is
// closed without a response.
func oneSided(err error) error {
	if errors.Is(err, http.ErrSchemeMismatch) || errors.Is(err, io.EOF) {
		return fmt.Errorf("%w; it is running: does only one of the two members use TLS for peers (--peer-cert …)?", cause(err))
	}
	return err
}

func (a asker) get(ctx context.Context, url string) (*http.Response, []byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return nil, nil, err
	}

	resp, err := a.http.Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	return resp, body, err
}
