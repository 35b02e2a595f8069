package tutorial

import (
	"encoding/json"
	"slices"
	"strings"

	"minato/internal/source/kube"
)

// pods checks that exactly n pods match a selector and that all are ready.
type pods struct {
	selector string
	n        int
}

func (c pods) Command(namespace string) string {
	return kubectl(namespace, "get", "pods", "-l", c.selector, "-o", "json")
}

func (c pods) Describe(l Lang) string {
	return l.Sprintf("%d ready pods with the label %s", "ラベル %[2]s の Pod が %[1]d 個 Ready", c.n, c.selector)
}

func (c pods) Mismatch(l Lang, a CommandResult) string {
	all, err := kube.ParsePodStates(a.Stdout)
	if a.ExitCode != 0 || err != nil {
		return failed(l, a)
	}

	ready := 0
	var not []string
	for _, p := range all {
		if p.Ready {
			ready++
		} else {
			not = append(not, p.Name+" ("+p.Reason+")")
		}
	}

	if ready == c.n && len(not) == 0 {
		return ""
	}

	found := l.Sprintf("%d ready", "%d 個が Ready", ready)
	if len(not) > 0 {
		found += l.Sprintf("; not ready: %s", "、まだなのは %s", strings.Join(not, ", "))
	}

	if slices.ContainsFunc(all, kube.PodState.IsImagePullError) {
		found += l.Sprintf(
			". The image cannot be pulled. Without access to a registry,\nload it with `minato image load FILE.tar` (`make images` builds the images of the lessons)",
			"。イメージを取得できません。\nレジストリに届かないときは `minato image load FILE.tar` で読み込めます\n(ここで使うイメージは `make images` で作れます)")
	}
	return found
}

// field checks the value of an object's field.
type field struct{ object, path, value string }

func (c field) Command(namespace string) string {
	return kubectl(namespace, "get", c.object, "--ignore-not-found", "-o", "jsonpath={"+c.path+"}")
}

func (c field) Describe(l Lang) string {
	return l.Sprintf("%s of %s is %s", "%[2]s の %[1]s が %[3]s", c.path, c.object, c.value)
}

func (c field) Mismatch(l Lang, a CommandResult) string {
	switch got := strings.TrimSpace(a.Stdout); {
	case a.ExitCode != 0:
		return failed(l, a)
	case got == c.value:
		return ""
	case got == "":
		return l.Sprintf("it does not exist", "見つかりません")
	default:
		return l.Sprintf("it is %s", "%s になっています", got)
	}
}

// endpoints checks the number of a Service's ready endpoints.
type endpoints struct {
	service string
	n       int
}

func (c endpoints) Command(namespace string) string {
	return kubectl(namespace, "get", "endpointslices", "-l", "kubernetes.io/service-name="+c.service, "-o", "json")
}

func (c endpoints) Describe(l Lang) string {
	return l.Sprintf("Service %s has %d ready endpoints", "Service %s の Ready なエンドポイントが %d 個", c.service, c.n)
}

func (c endpoints) Mismatch(l Lang, a CommandResult) string {
	var list struct {
		Items []struct {
			Endpoints []struct {
				Addresses  []string `json:"addresses"`
				Conditions struct {
					Ready *bool `json:"ready"`
				} `json:"conditions"`
			} `json:"endpoints"`
		} `json:"items"`
	}

	if a.ExitCode != 0 || json.Unmarshal([]byte(a.Stdout), &list) != nil {
		return failed(l, a)
	}

	var ready []string
	for _, slice := range list.Items {
		for _, e := range slice.Endpoints {
			if e.Conditions.Ready == nil || *e.Conditions.Ready {
				ready = append(ready, e.Addresses...)
			}
		}
	}

	switch {
	case len(ready) == c.n:
		return ""
	case len(ready) == 0:
		return l.Sprintf("there are none: the selector matches no ready pod, or the Service does not exist",
			"ひとつもありません。セレクターに合う Ready な Pod がないか、Service そのものがありません")
	}
	return l.Sprintf("%d: %s", "%d 個: %s", len(ready), strings.Join(ready, ", "))
}
