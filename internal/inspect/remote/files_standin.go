package remote

import (
	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// unreadPodLabels implements explain.World.UnreadPodLabels. It leaves out the labels that contain a variable, because
// their real value is unknown.
func (m *manifestCluster) unreadPodLabels(s *model.Service) map[string]string {
	for range s.AllBackends() {
		return nil
	}
	if _, reason := m.describeMissingObjects(model.NoEndpoints, explain.ServiceRef(s.Name)); reason.Text == "" {
		return nil
	}

	labels := map[string]string{}
	for key, value := range s.SelectorLabels() {
		if label := key + "=" + value; m.set.Placeholders.Restore(label) == label {
			labels[key] = value
		}
	}
	return labels
}
