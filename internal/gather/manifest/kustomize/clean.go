package kustomize

//lint:file-ignore SA1019 kustomizations still have the deprecated fields

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/openapi"

	"minato/internal/gather/manifest/document"
	"minato/internal/text/redact"
)

// An object of this version stands for a Gap, so that the overlays give it their namespace.
const gapVersion, gapAnnotation = "kustomize.minato.io/v1", "kustomize.minato.io/gap"

const reasonNoPlugins = "minato runs no plugin of kustomize, so this one is left out"

// remotePattern matches the entries that kustomize takes for a URL. It only chooses the message: see cleaner.localPath.
var remotePattern = regexp.MustCompile(`(?i)://|^https?:|^[\w-]+@|^github\.com[:/]`)

// cleaner takes out of one kustomization what would use the network or run a program. It also rewrites the deprecated
// fields, about which the library would print warnings.
type cleaner struct {
	*build
	dir  string
	file *document.Document
}

func (c *cleaner) clean(k *Kustomization) {
	k.FixKustomization()
	k.Resources = c.cleanSources("resources", k.Resources, k)
	k.Components = c.cleanSources("components", k.Components, k)
	if c.dir == c.Dir {
		c.outerNamespace, k.Resources = k.Namespace, append(k.Resources, c.addRenderedObjects(c.Objects)...)
	}

	k.Resources = append(k.Resources, c.renderCharts(k)...)
	k.Generators, k.Transformers = c.cleanPlugins("generators", k.Generators, k), c.cleanPlugins("transformers", k.Transformers, k)
	k.Configurations, k.Crds = c.cleanFiles("configurations", k.Configurations), c.cleanFiles("crds", k.Crds)
	for i := range k.ConfigMapGenerator {
		c.cleanGenerator("configMapGenerator", &k.ConfigMapGenerator[i].GeneratorArgs)
	}

	for i := range k.SecretGenerator {
		c.cleanGenerator("secretGenerator", &k.SecretGenerator[i].GeneratorArgs)
	}

	var replacements []types.ReplacementField
	for _, r := range k.Replacements {
		if c.localizeEntry("replacements", &r.Path) {
			replacements = append(replacements, r)
		}
	}

	k.Replacements = replacements
	c.cleanPatches(k)
	if path := k.OpenAPI["path"]; path != "" && c.localizeEntry("openapi", &path) {
		openapi.ResetOpenAPI() // the library parses only the first schema of a process
		k.OpenAPI = map[string]string{"path": path}
		c.schemaReplaced = true
	} else {
		k.OpenAPI = nil
	}

	if k.CommonLabels != nil {
		k.Labels = append(k.Labels, Label{Pairs: k.CommonLabels, IncludeSelectors: true})
	}
	if len(k.Validators) > 0 {
		c.warnSkipped("validators", reasonNoPlugins)
	}

	// The references to vars stay in the objects, where they count as unknown values.
	k.CommonLabels, k.Vars = nil, nil
	k.HelmCharts = nil
	k.HelmGlobals = nil
	k.Validators = nil
	k.SortOptions = nil
}

// localPath returns the path of an entry that is a file or folder of the repository. The path starts with a dot, so
// kustomize cannot take it for a URL, whatever its name is.
func (c *cleaner) localPath(entry string) (string, bool) {
	path := resolvePath(c.dir, entry)
	relative, err := filepath.Rel(c.dir, path)
	return "./" + filepath.ToSlash(relative), err == nil && c.isInRepository(path)
}

func (c *cleaner) reportProblem(field, entry, reason string, warning bool) {
	position, found := c.file.FindLine(entry)
	if entry == "" || !found {
		position = c.file.Locate(field)
	}
	c.Problems = append(c.Problems, document.Diagnostic{Position: position, Reason: reason, Warning: warning})
	c.partial = true
}

func (c *cleaner) warnSkipped(field, reason string) { c.reportProblem(field, "", reason, true) }

// localizeEntry makes an entry local, or reports why it cannot. An empty entry is kept.
func (c *cleaner) localizeEntry(field string, entry *string) bool {
	return c.localizeNamedEntry(field, entry, entryName(*entry))
}

// localizeNamedEntry is like keeps, but a message calls the entry shown.
func (c *cleaner) localizeNamedEntry(field string, entry *string, displayName string) bool {
	path, ok := c.localPath(*entry)
	switch _, err := os.Stat(resolvePath(c.dir, *entry)); {
	case *entry == "":
		return true
	case ok:
		*entry = path
	case remotePattern.MatchString(*entry):
		c.reportProblem(field, *entry, displayName+": minato fetches nothing, so this is left out", true)
	case err == nil:
		c.reportProblem(field, *entry, displayName+": it is outside the repository, so it is left out", true)
	default: // the files of generators often have passwords, and are not committed
		c.reportProblem(field, *entry, displayName+": there is no such file or folder",
			strings.HasSuffix(field, "Generator") || strings.Contains(*entry, "{"))
	}
	return ok
}

// inlineYAML matches an entry that is an object or a patch, and no path.
var inlineYAML = regexp.MustCompile(`:\s|":`)

// entryName returns an entry for a message, without the credentials of a URL or the content of misplaced YAML.
func entryName(entry string) string {
	if inlineYAML.MatchString(entry) && !strings.HasPrefix(entry, "http") {
		return "YAML in place of a path"
	}
	return redact.URL(entry)
}

func (c *cleaner) cleanFiles(field string, entries []string) (kept []string) {
	for _, entry := range entries {
		if c.localizeEntry(field, &entry) {
			kept = append(kept, entry)
		}
	}
	return kept
}

// cleanSources is files for the entries that have objects. It adds the gaps of components to the resources of k.
func (c *cleaner) cleanSources(field string, entries []string, k *Kustomization) (kept []string) {
	for _, entry := range entries {
		if path := resolvePath(c.dir, entry); entry != "" && isEmptyDir(path) {
			c.reportProblem(field, entry, entry+": the folder is empty, as that of a submodule is before its checkout", true)
		} else if c.localizeEntry(field, &entry) {
			kept = append(kept, entry)
			continue
		}
		gap := c.addGap(UnrenderedSource{Source: "the base " + entryName(entry)})
		if field == "resources" {
			kept = append(kept, gap)
		} else {
			k.Resources = append(k.Resources, gap)
		}
	}
	return kept
}

func isEmptyDir(path string) bool {
	if !document.IsDir(path) {
		return false
	}
	entries, err := os.ReadDir(path)
	return err == nil && len(entries) == 0
}

// addGap returns the entry of the object that stands for a Gap.
func (c *cleaner) addGap(g UnrenderedSource) string {
	name := fmt.Sprint("gap-", len(c.gaps))
	namespace, _ := json.Marshal(g.Namespace) // a string has no error
	c.gaps[name] = g
	return c.addVirtualFile(fmt.Appendf(nil,
		`{"apiVersion": %q, "kind": "Gap", "metadata": {"name": %q, "namespace": %s, "annotations": {%q: %[2]q}}}`,
		gapVersion, name, namespace, gapAnnotation))
}

// addVirtualFile returns the entry of a file that exists only for kustomize. The text itself is no safe entry: kustomize takes
// it for a path if it is no valid object.
func (c *cleaner) addVirtualFile(text []byte) string {
	name := fmt.Sprint(".minato-", len(c.servedFiles))
	c.servedFiles[filepath.Join(c.dir, name)] = text
	return "./" + name
}

// cleanPlugins keeps the generators and transformers that are built into kustomize and name no URL. It returns copies of
// their configurations, so that kustomize reads exactly what was looked at here.
func (c *cleaner) cleanPlugins(field string, entries []string, k *Kustomization) (kept []string) {
	for _, entry := range entries {
		for _, d := range c.loadPluginConfigs(entry) {
			value, _ := d.JSON()
			switch h := d.Header(); {
			case string(value) == "null":
			case h.APIVersion == "builtin" && !strings.HasPrefix(h.Kind, "Helm") &&
				(offlineTransformerKind.MatchString(h.Kind) || !urlPattern.Match(canonicalJSON(value))):
				kept = append(kept, c.addVirtualFile(canonicalJSON(value)))
			default:
				c.reportProblem(field, strings.TrimSpace(entry), reasonNoPlugins, true)
				if field == "generators" && !secretGeneratorKind.MatchString(h.Kind) {
					k.Resources = append(k.Resources, c.addGap(UnrenderedSource{Source: strings.TrimSpace("the generator " + h.Kind)}))
				}
			}
		}
	}
	return kept
}

// loadPluginConfigs returns the documents of an entry for plugins. One that is out of reach stands for itself.
func (c *cleaner) loadPluginConfigs(entry string) (configs []*document.Document) {
	files := []string{resolvePath(c.dir, entry)}
	if file := FindFile(files[0]); file != "" && c.isInRepository(file) { // a folder that only lists configurations is common
		files, c.Files = ReadOutline(file).Dependencies, append(c.Files, file)
	}
	for _, file := range files {
		if document.IsFile(file) && c.isInRepository(file) {
			configs = append(configs, c.loadDocuments(file)...)
			c.Files = append(c.Files, file)
		} else {
			configs = append(configs, document.Split("", []byte(entry))...)
		}
	}
	return configs
}

var (
	// urlPattern matches a JSON string that kustomize could download: a URL, or one after "key=".
	urlPattern             = regexp.MustCompile(`(?i)["=]https?:`)
	offlineTransformerKind = regexp.MustCompile(`^(Annotations|Label|Namespace|Prefix|Suffix|ImageTag|ReplicaCount)Transformer$`)
	secretGeneratorKind    = regexp.MustCompile(`(?i)sops|secret`)
)

// canonicalJSON writes JSON without needless escapes and double keys, which could hide a URL.
func canonicalJSON(value []byte) []byte {
	text, _ := json.Marshal(document.DecodeLenient[map[string]any](value)) // it came from JSON
	return text
}

func (c *cleaner) cleanGenerator(field string, g *types.GeneratorArgs) {
	var files []string
	for _, entry := range g.FileSources {
		key, path := splitFileSource(entry)
		if c.localizeNamedEntry(field, &path, generatorEntryName(field, entry)) {
			files, c.generatorFiles[resolvePath(c.dir, path)] = append(files, key+"="+path), true
		}
	}

	var envs []string
	for _, entry := range g.EnvSources {
		if c.localizeNamedEntry(field, &entry, generatorEntryName(field, entry)) {
			envs = append(envs, entry)
		}
	}

	// git-crypt leaves a binary file, which kustomize would refuse as a list of variables.
	g.FileSources, g.EnvSources = files, slices.DeleteFunc(envs, func(entry string) bool {
		path := resolvePath(c.dir, entry)
		if !document.IsFile(path) {
			return false
		}
		_, err := document.ReadFile(entry, path)
		if err != nil {
			c.warnSkipped(field, entry+": it is not text, so it is left out")
		}
		return err != nil
	})
	if c.lenient && g.Behavior != "" { // the object to merge with may be in a Gap
		g.Name = fmt.Sprint(g.Name, "-", len(c.servedFiles))
		g.Behavior = ""
	}
}

// generatorEntryName returns a file of a generator for a message. KEY=PATH may be a literal in the wrong list, and then
// the path is a password.
func generatorEntryName(field, entry string) string {
	key, path, named := strings.Cut(entry, "=")
	switch {
	case !named || remotePattern.MatchString(key):
		return entryName(entry)
	case field == "secretGenerator" || redact.IsCredentialName(key):
		return entryName(key) + "=" + redact.Mask
	}
	return entryName(path)
}

// splitFileSource reads an entry of the files of a generator.
func splitFileSource(entry string) (key, path string) {
	if key, path, named := strings.Cut(entry, "="); named {
		return key, path
	}
	return filepath.Base(entry), entry
}
