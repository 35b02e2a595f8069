package repository

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
	"minato/internal/gather/manifest/kustomize"
	"minato/internal/text/redact"
)

// maxDeployers ends a root whose deployers make new ones forever.
const maxDeployers = 10_000

// deployer is an object that makes a controller deploy further objects.
type deployer struct {
	UnrenderedSource
	doc     *document.Document
	dir     string // empty if it does not deploy a folder of this repository
	cluster string // empty for the one that it is in

	// fileFilter chooses the files of a folder without a kustomization, by their paths below it. If it is nil, the folder
	// gets a kustomization as from Flux.
	fileFilter  func(path string, isFolder bool) bool
	edit        func(*kustomize.Kustomization)
	namespace   string // of the objects that have none after rendering
	postBuild   *postBuild
	chart       *chartRelease // nil unless it deploys one
	sourceField string        // tells the charts of one object apart
}

// parseDeployers returns the deployers that a document stands for. at is nil if they are not to be followed.
func parseDeployers(d *document.Document, origin *location) (deployers []deployer, isDeployer bool) {
	if !d.Mentions(".toolkit.fluxcd.io/") && !d.Mentions("argoproj.io/v") && !d.Mentions("helm.cattle.io/") {
		return nil, false
	}

	h := d.Header()
	value, _ := d.JSON()
	switch group, _, _ := strings.Cut(h.APIVersion, "/"); h.Kind + "." + group {
	case "Kustomization.kustomize.toolkit.fluxcd.io":
		deployers = []deployer{fluxKustomizationDeployer(d, origin)}
	case "HelmRelease.helm.toolkit.fluxcd.io", "HelmChart.helm.cattle.io":
		deployers = []deployer{helmReleaseDeployer(d, origin)}
	case "Application.argoproj.io":
		deployers = applicationDeployers(value, origin)
	case "ApplicationSet.argoproj.io":
		deployers = applicationSetDeployers(value, origin)
	default:
		return nil, false
	}

	for i := range deployers {
		deployers[i].doc = d
		deployers[i].Name = h.Kind + " " + strings.TrimPrefix(d.Namespace()+"/"+h.Metadata.Name, "/")
	}
	return deployers, true
}

// location is where a deployer was found.
type location struct {
	*scanner
	file string
}

// candidateRoots returns the folders that the paths of deployers may start at, the likeliest first. A controller may get only a
// part of a repository, as an OCI artifact.
func (p *location) candidateRoots() (roots []string) {
	if p == nil {
		return nil
	}

	gitRoot := document.GitRoot(p.file)
	if gitRoot != "" {
		roots = append(roots, gitRoot)
	}

	// Without git, the folders that the user works in or has named are the limit.
	isUserDir := func(dir string) bool {
		return document.IsWithin(p.cwd, dir) ||
			slices.ContainsFunc(p.paths, func(a inputPath) bool { return a.real != "" && document.IsWithin(a.real, dir) })
	}

	for dir := filepath.Dir(p.file); dir != gitRoot && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if gitRoot != "" || isUserDir(dir) {
			roots = append(roots, dir)
		}
	}
	return roots
}

// resolveDir returns the folder that a deployer's path means, or "". The files do not tell which repository they are. So a
// source counts as this one if the path exists. Every repository has the path ".", so that needs ownSource.
func (p *location) resolveDir(path string, isLocalSource func(top string) bool) string {
	path = filepath.Clean("./" + path)
	for _, top := range p.candidateRoots() {
		dir := realPath(filepath.Join(top, path))
		if document.IsSafeToRead(cmp.Or(document.GitRoot(p.file), top), dir) && document.IsDir(dir) &&
			(path != "." || isLocalSource(top)) {
			return dir
		}
	}
	return ""
}

// deployment follows the deployers of one entry.
type deployment struct {
	*scanner
	entry           entry
	clusters        map[string]*Root
	visited         map[string]bool
	deferred        []func()   // what needs the ConfigMaps of all deployers
	pendingReleases []deployer // whose charts wait for Helm
	// rawObjects has the objects as they are written, and deployedObjects has them with the values of their variables.
	rawObjects, deployedObjects objectIndex
}

func newDeployment(s *scanner, e entry) *deployment {
	return &deployment{
		scanner:         s,
		entry:           e,
		clusters:        map[string]*Root{},
		visited:         map[string]bool{},
		rawObjects:      objectIndex{},
		deployedObjects: objectIndex{},
	}
}

// deployEntry returns a root for each cluster that an entry deploys to.
func deployEntry(s *scanner, e entry) []*Root {
	d := newDeployment(s, e)
	files := slices.Clone(e.files)
	deploysItself := func(file string) bool {
		return slices.ContainsFunc(s.deployTargetsIn(file), func(o deployTarget) bool { return document.IsWithin(o.dir, file) })
	}
	if i := slices.IndexFunc(files, deploysItself); i > 0 { // it may deploy the others, with changes
		files[0], files[i] = files[i], files[0]
	}

	for _, file := range files {
		switch {
		case e.isKustomization:
			d.addDocuments(d.renderDir(deployer{dir: filepath.Dir(file)}), file, deployer{})
		case e.isChart:
			d.addChart(file)
		case !s.deployed[file]:
			d.addDocuments(s.loadDocuments(file), file, deployer{})
		}
		s.deployed[file] = true
	}
	return d.finish()
}

// finish does the work that had to wait. A chart may make further deployers.
func (d *deployment) finish() (roots []*Root) {
	for depth := 1; len(d.deferred)+len(d.pendingReleases) > 0; depth++ {
		for ; len(d.deferred) > 0; d.deferred = d.deferred[1:] {
			d.deferred[0]()
		}
		d.renderCharts(depth)
	}
	for _, cluster := range slices.Sorted(maps.Keys(d.clusters)) {
		if root := d.clusters[cluster]; len(root.Documents)+len(root.Problems) > 0 {
			roots = append(roots, root)
		}
	}
	return roots
}

func (d *deployment) ensureRoot(cluster string) *Root {
	if d.clusters[cluster] == nil {
		first := d.entry.files[0]
		name := d.displayName(filepath.Dir(first))
		if !d.entry.isKustomization && !d.entry.isChart {
			name = d.displayName(first)
		}
		if len(d.entry.files) > 1 {
			name += andOthers
		}
		if cluster != "" {
			name += " for " + redact.URL(cluster)
		}
		d.clusters[cluster] = &Root{Name: name, entryFile: first, cluster: cluster, pathIndex: d.entry.pathIndex}
	}
	return d.clusters[cluster]
}

// addDocuments adds the documents that a deployer has got from the place of a file, and follows the deployers among them.
func (d *deployment) addDocuments(documents []*document.Document, file string, parent deployer) {
	root := d.ensureRoot(parent.cluster)
	for _, doc := range documents {
		d.rawObjects.add(doc)
	}

	follow := func(doc *document.Document) (isDeployer bool) {
		deployers, isDeployer := parseDeployers(doc, &location{d.scanner, file})
		for _, next := range deployers {
			next.cluster = cmp.Or(next.cluster, parent.cluster)
			d.followDeployer(next)
		}
		return isDeployer
	}

	for _, doc := range documents {
		if _, isDeployer := parseDeployers(doc, nil); isDeployer && !strings.HasPrefix(doc.Header().Kind, "Helm") {
			doc, _ = parent.postBuild.substituteVariables(doc, d.rawObjects)
			follow(doc)
			continue
		}

		d.deferred = append(d.deferred, func() {
			// An entry that one of its own deployers has deployed is there already.
			if parent.doc == nil && d.deployedBy[file] == d.entry.files[0] {
				return
			}

			doc, problems := parent.postBuild.substituteVariables(doc, d.rawObjects)
			root.Problems = append(root.Problems, problems...)
			switch {
			case follow(doc):
			case parent.fileFilter != nil && d.argoExcludes(doc):
				root.recordExcluded(doc)
			default:
				d.deployedObjects.add(doc)
				root.Documents = append(root.Documents, doc)
			}
		})
	}
}

func (d *deployment) followDeployer(next deployer) {
	key := strings.Join([]string{next.doc.Header().Metadata.Name, next.Release, next.Namespace, next.cluster,
		next.dir, next.sourceField}, "\x00")
	if d.visited[key] || len(d.visited) > maxDeployers {
		return
	}

	d.visited[key] = true
	switch {
	case len(d.visited) > maxDeployers:
		root := d.ensureRoot("")
		root.Problems = append(root.Problems, document.Diagnostic{
			Position: next.doc.Locate(""),
			Reason:   fmt.Sprintf("its root has more than the limit of %d Kustomizations and Applications", maxDeployers),
		})
	case next.chart != nil && d.helm != nil:
		d.pendingReleases = append(d.pendingReleases, next)
	case next.dir == "":
		d.ensureRoot(next.cluster).recordUnrendered(next)
	default:
		if next.fileFilter != nil && hasJsonnet(next.dir) {
			d.ensureRoot(next.cluster).recordUnrendered(next)
		}
		d.addDocuments(d.renderDir(next), filepath.Join(next.dir, "kustomization.yaml"), next)
	}
}

// renderDir returns the objects of a deployer's folder.
func (d *deployment) renderDir(dep deployer) (docs []*document.Document) {
	root := d.ensureRoot(dep.cluster)
	target := kustomize.Target{Dir: dep.dir, Edit: dep.edit, DisplayName: d.displayName, Helm: d.helm}
	if d.helm != nil {
		target.RootDir = (&location{d.scanner, filepath.Join(dep.dir, helm.ChartFile)}).boundaryDir()
	}

	if !hasKustomization(dep.dir) {
		target.Resources = d.listManifests(dep)
		if dep.fileFilter != nil {
			for _, file := range target.Resources {
				d.markDeployed(file, dep)
				if slices.ContainsFunc(d.loadDocuments(file),
					func(doc *document.Document) bool { return doc.Mentions(argoSkipMarker) }) {
					root.Problems = append(root.Problems, document.Diagnostic{
						Position: document.Position{File: d.displayName(file)},
						Warning:  true,
						Reason:   "Argo CD skips it, because it contains " + argoSkipMarker,
					})
					continue
				}
				for _, doc := range d.loadDocuments(file) {
					docs = append(docs, doc.WithNamespace(dep.namespace))
				}
			}
			return docs
		}
	}

	result := kustomize.Render(target)
	for _, file := range slices.Concat(result.Files, target.Resources) {
		d.markDeployed(file, dep)
	}

	if result.Failed {
		d.markTreeDeployed(dep.dir, dep)
		result.Unrendered = []kustomize.UnrenderedSource{{
			Source:    "the kustomization " + d.displayName(dep.dir),
			Namespace: dep.Namespace,
		}}
	}

	root.Problems = append(root.Problems, result.Problems...)
	for _, src := range result.Unrendered {
		if src.Release != "" {
			src.Namespace = cmp.Or(src.Namespace, dep.namespace)
		}
		root.Unrendered = append(root.Unrendered, UnrenderedSource{
			Name:      src.Source,
			Namespace: src.Namespace,
			Release:   src.Release,
		})
	}

	for _, doc := range result.Documents {
		docs = append(docs, doc.WithNamespace(dep.namespace))
	}
	return docs
}

func hasJsonnet(dir string) bool {
	scripts, _ := filepath.Glob(filepath.Join(dir, "*.jsonnet")) // a name that is no valid pattern finds none
	return len(scripts) > 0
}

func hasKustomization(dir string) bool {
	file := kustomize.FindFile(dir)
	return file != "" && !kustomize.ReadOutline(file).IsOtherKind
}

// markDeployed records that a file is part of a root.
func (d *deployment) markDeployed(file string, dep deployer) {
	d.deployed[file], d.deployed[filepath.Dir(file)] = true, true
	if dep.doc != nil {
		d.deployedBy[file] = d.entry.files[0]
	}
}

// markTreeDeployed is take for what a kustomization lists, which kustomize may not have got to.
func (d *deployment) markTreeDeployed(dir string, dep deployer) {
	file := kustomize.FindFile(dir)
	d.markDeployed(cmp.Or(file, dir), dep)
	if file == "" || d.visited[file] {
		return
	}
	d.visited[file] = true
	for _, used := range d.outlines[file].Dependencies {
		d.markTreeDeployed(used, dep)
	}
}

// listManifests lists what a controller takes from a folder without a kustomization. For Flux, a folder with one stands
// for all that is below it. Files without objects are left out, since .sourceignore usually names them.
func (d *deployment) listManifests(dep deployer) []string {
	manifests := []string{}
	_ = filepath.WalkDir(dep.dir, func(file string, entry fs.DirEntry, err error) error { // the walk returns no error
		relPath := filepath.ToSlash(strings.TrimPrefix(file, dep.dir+string(filepath.Separator)))
		switch {
		case err != nil || file == dep.dir:
		case entry.IsDir() && (entry.Name()[0] == '.' || helm.IsChart(file) || (dep.fileFilter != nil && !dep.fileFilter(relPath, true))):
			return fs.SkipDir
		case entry.IsDir() && dep.fileFilter == nil && hasKustomization(file):
			if !kustomize.ReadOutline(kustomize.FindFile(file)).IsComponent {
				manifests = append(manifests, file)
			}
			return fs.SkipDir
		case !HasManifestName(file) || !document.IsFile(file):
		case kustomize.IsKustomizationFile(file) && hasKustomization(filepath.Dir(file)):
		case (dep.fileFilter != nil && !dep.fileFilter(relPath, false)) || (dep.fileFilter == nil && strings.HasSuffix(file, ".json")):
		case slices.ContainsFunc(d.loadDocuments(file), (*document.Document).IsObject):
			manifests = append(manifests, file)
		}
		return nil
	})
	return manifests
}
