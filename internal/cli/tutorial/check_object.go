package tutorial

import (
	"encoding/json"
	"slices"
	"strings"

	"minato/internal/source/kube"
)

// podsCheck checks that exactly wantReady pods match a selector, and that all of them are ready.
type podsCheck struct {
	selector  string
	wantReady int
}

func (c podsCheck) Command(namespace string) string {
	return kubectlCommand(namespace, "get", "pods", "-l", c.selector, "-o", "json")
}

func (c podsCheck) Describe(l Lang) string {
	return l.Sprintf("%d ready pods with the label %s", "ラベル %[2]s の Pod が %[1]d 個 Ready", c.wantReady, c.selector)
}

func (c podsCheck) Mismatch(l Lang, result CommandResult) string {
	states, err := kube.ParsePodStates(result.Stdout)
	if result.ExitCode != 0 || err != nil {
		return describeFailure(l, result)
	}

	ready := 0
	var notReady []string
	for _, p := range states {
		if p.Ready {
			ready++
		} else {
			notReady = append(notReady, p.Name+" ("+p.Reason+")")
		}
	}

	if ready == c.wantReady && len(notReady) == 0 {
		return ""
	}

	text := l.Sprintf("%d ready", "%d 個が Ready", ready)
	if len(notReady) > 0 {
		text += l.Sprintf("; not ready: %s", "、まだなのは %s", strings.Join(notReady, ", "))
	}

	if slices.ContainsFunc(states, kube.PodState.IsImagePullError) {
		text += l.Sprintf(
			". The image cannot be pulled. Without access to a registry,\n"+
				"run `docker save` on another machine, and load the file with `minato image load FILE.tar`",
			"。イメージを取得できません。\nレジストリに届かないときは、別のマシンで `docker save` したファイルを\n"+
				"`minato image load FILE.tar` で読み込めます")
	}
	return text
}

// fieldCheck checks the value of an object's field, given as a JSONPath.
type fieldCheck struct{ object, path, value string }

func (c fieldCheck) Command(namespace string) string {
	return kubectlCommand(namespace, "get", c.object, "--ignore-not-found", "-o", "jsonpath={"+c.path+"}")
}

func (c fieldCheck) Describe(l Lang) string {
	return l.Sprintf("%s of %s is %s", "%[2]s の %[1]s が %[3]s", c.path, c.object, c.value)
}

func (c fieldCheck) Mismatch(l Lang, result CommandResult) string {
	got := strings.TrimSpace(result.Stdout)
	switch {
	case result.ExitCode != 0:
		return describeFailure(l, result)
	case got == c.value:
		return ""
	case got == "":
		return l.Sprintf("it does not exist", "見つかりません")
	default:
		return l.Sprintf("it is %s", "%s になっています", got)
	}
}

// endpointsCheck checks the number of a Service's ready endpoints.
type endpointsCheck struct {
	service   string
	wantReady int
}

func (c endpointsCheck) Command(namespace string) string {
	return kubectlCommand(namespace, "get", "endpointslices", "-l", "kubernetes.io/service-name="+c.service, "-o", "json")
}

func (c endpointsCheck) Describe(l Lang) string {
	return l.Sprintf("Service %s has %d ready endpoints", "Service %s の Ready なエンドポイントが %d 個", c.service, c.wantReady)
}

func (c endpointsCheck) Mismatch(l Lang, result CommandResult) string {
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

	if result.ExitCode != 0 {
		return describeFailure(l, result)
	}
	if err := json.Unmarshal([]byte(result.Stdout), &list); err != nil {
		return describeFailure(l, result)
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
	case len(ready) == c.wantReady:
		return ""
	case len(ready) == 0:
		return l.Sprintf("there are none: the selector matches no ready pod, or the Service does not exist",
			"ひとつもありません。セレクターに合う Ready な Pod がないか、Service そのものがありません")
	}
	return l.Sprintf("%d: %s", "%d 個: %s", len(ready), strings.Join(ready, ", "))
}
