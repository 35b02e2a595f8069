package events

import (
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/tools/record"

	"minato/internal/model"
)

// sink keeps Events as "UID:TEXT".
type sink struct{ *record.FakeRecorder }

func (s sink) Event(o runtime.Object, _, _, text string) {
	s.Events <- string(o.(*corev1.ObjectReference).UID) + ":" + text
}

// start runs a Recorder. expect lets time pass, and checks the Events since its last call.
func start(t *testing.T, cfg Config) (r *Recorder, expect func(after time.Duration, want ...string)) {
	s := sink{record.NewFakeRecorder(1000)}
	cfg.Events, cfg.Log = s, slog.New(slog.DiscardHandler)
	r = New(cfg)
	t.Cleanup(r.Start(t.Context()))
	return r, func(after time.Duration, want ...string) {
		t.Helper()
		synctest.Sleep(after)
		var got []string
		for len(s.Events) > 0 {
			got = append(got, <-s.Events)
		}
		if !slices.Equal(got, want) {
			t.Errorf("got the Events %q, want %q", got, want)
		}
	}
}

func TestAProblemIsRecordedOnceEachTimeThatItLasts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, expect := start(t, Config{})
		site, a, b := model.ConfigObject{Kind: "Ingress", UID: "site"}, Warning{Text: "a"}, Warning{Text: "b"}
		const settle = 2 * time.Second
		r.Set("plan", site, settle, a, a, b)
		r.Add("node", site, Warning{Text: "urgent"})
		expect(time.Second, "site:urgent")
		r.Set("plan", site, settle, a)
		r.Set("plan", site, settle, a, b) // only b waits anew
		expect(time.Second, "site:a")
		expect(time.Second, "site:b")
		if solved := r.Replace("plan", settle, ProblemsByObject{site: {a}}); len(solved) > 0 {
			t.Errorf("%v is solved, but has a problem", solved)
		}
		expect(time.Hour)
		if solved := r.Replace("plan", settle, nil); len(solved) != 1 {
			t.Errorf("%v is solved, want the Ingress", solved)
		}
		r.Set("plan", site, settle, a)
		r.Add("node", site, b)
		r.Add("node", site, Warning{Text: "urgent"})
		expect(settle, "site:b", "site:a")
		r.Forget(site)
		r.Add("node", site, b)
		expect(0, "site:b")
	})
}

func TestAnEventHasNoCredentials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, expect := start(t, Config{})
		site := model.ConfigObject{Kind: "Ingress", UID: "site"}
		r.Add("node", site, Warning{Text: "cannot reach https://ci:hush@auth.example/?token=hush"})
		expect(0, "site:cannot reach https://***@auth.example/?token=***")
	})
}

func TestAProblemThatIsSolvedDuringAPauseGetsNoEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, expect := start(t, Config{})
		site, lasting := model.ConfigObject{Kind: "Ingress", UID: "site"}, Warning{Text: "lasting"}
		r.Set("plan", site, time.Second, Warning{Text: "solved"}, lasting)
		r.SetPaused(true)
		expect(time.Minute)
		r.Set("plan", site, time.Second, lasting)
		r.SetPaused(false)
		expect(0, "site:lasting")
	})
}

func TestAnObjectThatCannotBeReadStopsNoOtherEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, recovery, logged := fake.NewClientset(), time.Now().Add(time.Minute), 0
		client.PrependReactor("get", "services", func(a clienttesting.Action) (bool, runtime.Object, error) {
			switch name := a.(clienttesting.GetAction).GetName(); {
			case name == "gone":
				return false, nil, nil
			case name == "forbidden":
				return true, nil, apierrors.NewForbidden(corev1.Resource("services"), name, errors.New("no right"))
			case name == "failing" && time.Now().Before(recovery):
				return true, nil, errors.New("not now")
			}
			return true, &corev1.Service{ObjectMeta: metav1.ObjectMeta{UID: "uid"}}, nil
		})
		r, expect := start(t, Config{Client: client, OnPersistentProblem: func(model.ConfigObject, Warning) { logged++ }})
		for _, name := range []string{"failing", "gone", "forbidden", "web"} {
			r.Set("plan", ServiceObject(model.ServiceName{Name: name}), 0, Warning{Text: name})
		}
		r.Set("plan", model.ConfigObject{}, 0, Warning{Text: "only logged"})
		expect(retryDelay, ":forbidden", "uid:web")
		if expect(time.Hour, "uid:failing"); logged != 5 {
			t.Errorf("5 problems were logged %d times", logged)
		}
	})
}
