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

// maxDeployers limits the deployers per root, in case they keep generating new ones.
const maxDeployers = 10_000

// deployer is an object that tells a controller to deploy more objects, such as a Flux Kustomization, a HelmRelease or
// an Argo CD Application.
type deployer struct {
	UnrenderedSource
	doc           *document.Document
	dir           string // the local directory that it deploys, if any
	targetCluster string // target cluster; empty for the cluster that contains the deployer

	// fileFilter selects files by relative path in a directory without a kustomization, as Argo CD does. If it is nil, a
	// kustomization is generated, as Flux does.
	fileFilter        func(path string, isFolder bool) bool
	editKustomization func(*kustomize.Kustomization)
	defaultNamespace  string // default for rendered objects without a namespace
	postBuild         *postBuild
	chart             *chartRelease // nil unless it deploys a chart
	sourceField       string        // distinguishes several charts of one Application
}

// parseDeployers returns the deployers that a document defines, and whether it is of a deployer kind. If origin is nil,
// their paths are not resolved.
func parseDeployers(d *document.Document, origin *deployerFile) (deployers []deployer, isDeployer bool) {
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

// deployerFile is the file in which a deployer was found. The deployer's paths are resolved relative to it.
type deployerFile struct {
	*scanner
	file string
}

// candidateRepoDirs returns the directories that a deployer's paths may be relative to, most likely first. The git root is
// not the only candidate, because a controller may receive just a subtree as an OCI artifact.
func (p *deployerFile) candidateRepoDirs() (roots []string) {
	if p == nil {
		return nil
	}

	gitRoot := document.GitRoot(p.file)
	if gitRoot != "" {
		roots = append(roots, gitRoot)
	}

	// Without git, stay within the working directory and the input paths.
	isUserDir := func(dir string) bool {
		return document.IsWithin(p.cwd, dir) ||
			slices.ContainsFunc(p.paths, func(a inputPath) bool { return a.resolved != "" && document.IsWithin(a.resolved, dir) })
	}

	for dir := filepath.Dir(p.file); dir != gitRoot && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if gitRoot != "" || isUserDir(dir) {
			roots = append(roots, dir)
		}
	}
	return roots
}

// resolveDir returns the local directory that a deployer's path refers to, or "". The files do not say which repository
// they belong to, so a source counts as local if the path exists here. The path "." exists everywhere, so isLocalSource
// must confirm it.
func (p *deployerFile) resolveDir(path string, isLocalSource func(top string) bool) string {
	path = filepath.Clean("./" + path)
	for _, top := range p.candidateRepoDirs() {
		dir := realPath(filepath.Join(top, path))
		boundary := cmp.Or(document.GitRoot(p.file), top)
		isUsable := document.IsSafeToRead(boundary, dir) && document.IsDir(dir)
		if isUsable && (path != "." || isLocalSource(top)) {
			return dir
		}
	}
	return ""
}

// deployment renders one entry and, recursively, everything that its deployers deploy.
type deployment struct {
	*scanner
	entry           entryPoint
	rootsByCluster  map[string]*Root
	visited         map[string]bool
	deferredSteps   []func()   // work that must wait until all ConfigMaps are known
	pendingReleases []deployer // Helm releases that are not rendered yet
	// objectsBeforeSubstitution indexes objects before variable substitution, and deployedObjects after it.
	objectsBeforeSubstitution, deployedObjects objectIndex
}

func newDeployment(s *scanner, e entryPoint) *deployment {
	return &deployment{
		scanner:                   s,
		entry:                     e,
		rootsByCluster:            map[string]*Root{},
		visited:                   map[string]bool{},
		objectsBeforeSubstitution: objectIndex{},
		deployedObjects:           objectIndex{},
	}
}

// deployEntry renders an entry and returns one root for each cluster that it deploys to.
func deployEntry(s *scanner, e entryPoint) []*Root {
	d := newDeployment(s, e)
	files := slices.Clone(e.files)
	deploysItself := func(file string) bool {
		return slices.ContainsFunc(s.deployTargetsIn(file), func(o deployTarget) bool {
			return document.IsWithin(o.dir, file)
		})
	}
	// Start with a file that deploys its own directory, because it may deploy patched versions of the other files.
	if i := slices.IndexFunc(files, deploysItself); i > 0 {
		files[0], files[i] = files[i], files[0]
	}

	for _, file := range files {
		switch {
		case e.isKustomization:
			docs := d.renderDir(deployer{dir: filepath.Dir(file)})
			d.addDocuments(docs, file, deployer{})
		case e.isChart:
			d.addChart(file)
		case !s.deployedPaths[file]:
			d.addDocuments(s.loadDocuments(file), file, deployer{})
		}
		s.deployedPaths[file] = true
	}
	return d.renderPending()
}

// renderPending runs the deferred work, renders the pending charts and returns the non-empty roots. It loops because a chart
// may contain more deployers.
func (d *deployment) renderPending() (roots []*Root) {
	for depth := 1; len(d.deferredSteps)+len(d.pendingReleases) > 0; depth++ {
		for ; len(d.deferredSteps) > 0; d.deferredSteps = d.deferredSteps[1:] {
			d.deferredSteps[0]()
		}
		d.renderCharts(depth)
	}

	for _, cluster := range slices.Sorted(maps.Keys(d.rootsByCluster)) {
		if root := d.rootsByCluster[cluster]; len(root.Documents)+len(root.Problems) > 0 {
			roots = append(roots, root)
		}
	}
	return roots
}

// ensureRoot returns the root for a target cluster, and creates it on first use.
func (d *deployment) ensureRoot(cluster string) *Root {
	if d.rootsByCluster[cluster] == nil {
		first := d.entry.files[0]
		name := d.displayName(filepath.Dir(first))
		if !d.entry.isKustomization && !d.entry.isChart {
			name = d.displayName(first)
		}
		if len(d.entry.files) > 1 {
			name += andOthersSuffix
		}
		if cluster != "" {
			name += " for " + redact.URL(cluster)
		}
		d.rootsByCluster[cluster] = &Root{Name: name, entryFile: first, targetCluster: cluster, inputPathIndex: d.entry.inputPathIndex}
	}
	return d.rootsByCluster[cluster]
}

// addDocuments adds the documents that parent deploys from file, and follows the deployers among them. parent is the
// zero value for the entry's own documents.
func (d *deployment) addDocuments(documents []*document.Document, file string, parent deployer) {
	root := d.ensureRoot(parent.targetCluster)
	for _, doc := range documents {
		d.objectsBeforeSubstitution.add(doc)
	}

	follow := func(doc *document.Document) (isDeployer bool) {
		deployers, isDeployer := parseDeployers(doc, &deployerFile{d.scanner, file})
		for _, next := range deployers {
			next.targetCluster = cmp.Or(next.targetCluster, parent.targetCluster)
			d.followDeployer(next)
		}
		return isDeployer
	}

	for _, doc := range documents {
		// Follow Kustomizations and Applications at once: they may bring the ConfigMaps that other objects take variables
		// from.
		if _, isDeployer := parseDeployers(doc, nil); isDeployer && !strings.HasPrefix(doc.Header().Kind, "Helm") {
			doc, _ = parent.postBuild.substituteVariables(doc, d.objectsBeforeSubstitution)
			follow(doc)
			continue
		}

		// All other objects wait until those ConfigMaps are known.
		d.deferredSteps = append(d.deferredSteps, func() {
			// Skip the entry's own documents if one of its deployers has already deployed them.
			if parent.doc == nil && d.deployedBy[file] == d.entry.files[0] {
				return
			}

			doc, problems := parent.postBuild.substituteVariables(doc, d.objectsBeforeSubstitution)
			root.Problems = append(root.Problems, problems...)
			switch {
			case follow(doc): // a Helm release, which follow has queued or recorded
			case parent.fileFilter != nil && d.argoExcludes(doc): // only Argo CD deployers have a fileFilter
				root.recordExcludedByArgo(doc)
			default:
				d.deployedObjects.add(doc)
				root.Documents = append(root.Documents, doc)
			}
		})
	}
}

// followDeployer renders the objects of a deployer, queues its chart, or records it as unrendered. Each deployer is
// followed only once.
func (d *deployment) followDeployer(next deployer) {
	key := strings.Join([]string{next.doc.Header().Metadata.Name, next.Release, next.Namespace, next.targetCluster,
		next.dir, next.sourceField}, "\x00")
	if d.visited[key] || len(d.visited) > maxDeployers {
		return
	}

	d.visited[key] = true
	switch {
	case len(d.visited) > maxDeployers: // reported once; later calls return above
		root := d.ensureRoot("")
		root.Problems = append(root.Problems, document.Diagnostic{
			Position: next.doc.Locate(""),
			Reason:   fmt.Sprintf("its root has more than the limit of %d Kustomizations and Applications", maxDeployers),
		})
	case next.chart != nil && d.helm != nil:
		d.pendingReleases = append(d.pendingReleases, next)
	case next.dir == "": // a remote source, or a chart without --helm
		d.ensureRoot(next.targetCluster).recordUnrendered(next)
	default:
		// Argo CD (the only deployer with a fileFilter) also deploys Jsonnet files, which minato cannot render.
		if next.fileFilter != nil && hasJsonnet(next.dir) {
			d.ensureRoot(next.targetCluster).recordUnrendered(next)
		}
		docs := d.renderDir(next)
		d.addDocuments(docs, filepath.Join(next.dir, "kustomization.yaml"), next)
	}
}

// renderDir returns the objects in a deployer's directory, rendered with kustomize if necessary.
func (d *deployment) renderDir(dep deployer) (docs []*document.Document) {
	root := d.ensureRoot(dep.targetCluster)
	target := kustomize.Target{Dir: dep.dir, Edit: dep.editKustomization, DisplayName: d.displayName, Helm: d.helm}
	if d.helm != nil {
		origin := &deployerFile{d.scanner, filepath.Join(dep.dir, helm.ChartFile)}
		target.RootDir = origin.allowedDir()
	}

	// Without a kustomization, Flux generates one from the manifests, and Argo CD applies them directly.
	if !hasKustomization(dep.dir) {
		target.Resources = d.listManifests(dep)
		if dep.fileFilter != nil {
			return d.readArgoManifests(root, target.Resources, dep)
		}
	}

	result := kustomize.Render(target)
	for _, file := range slices.Concat(result.Files, target.Resources) {
		d.markDeployed(file, dep)
	}

	// After a failure, treat the whole kustomization as one unrendered source.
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
			src.Namespace = cmp.Or(src.Namespace, dep.defaultNamespace)
		}
		root.Unrendered = append(root.Unrendered, UnrenderedSource{
			Name:      src.Source,
			Namespace: src.Namespace,
			Release:   src.Release,
		})
	}

	for _, doc := range result.Documents {
		docs = append(docs, doc.WithNamespace(dep.defaultNamespace))
	}
	return docs
}

// readArgoManifests returns the documents of the plain manifests that an Argo CD Application deploys.
func (d *deployment) readArgoManifests(root *Root, files []string, dep deployer) (docs []*document.Document) {
	hasSkipMarker := func(doc *document.Document) bool { return doc.Mentions(argoSkipMarker) }
	for _, file := range files {
		d.markDeployed(file, dep)
		if slices.ContainsFunc(d.loadDocuments(file), hasSkipMarker) {
			root.Problems = append(root.Problems, document.Diagnostic{
				Position: document.Position{File: d.displayName(file)},
				Warning:  true,
				Reason:   "Argo CD skips it, because it contains " + argoSkipMarker,
			})
			continue
		}

		for _, doc := range d.loadDocuments(file) {
			docs = append(docs, doc.WithNamespace(dep.defaultNamespace))
		}
	}
	return docs
}

func hasJsonnet(dir string) bool {
	scripts, _ := filepath.Glob(filepath.Join(dir, "*.jsonnet")) // an invalid pattern yields no matches
	return len(scripts) > 0
}

func hasKustomization(dir string) bool {
	file := kustomize.FindFile(dir)
	return file != "" && !kustomize.ReadOutline(file).IsOtherKind
}

// markDeployed records that a file is part of a root.
func (d *deployment) markDeployed(file string, dep deployer) {
	d.deployedPaths[file] = true
	d.deployedPaths[filepath.Dir(file)] = true
	if dep.doc != nil {
		d.deployedBy[file] = d.entry.files[0]
	}
}

// markTreeDeployed marks a kustomization and all its dependencies as deployed. It is needed when kustomize fails before
// it has read them all.
func (d *deployment) markTreeDeployed(dir string, dep deployer) {
	file := kustomize.FindFile(dir)
	d.markDeployed(cmp.Or(file, dir), dep)
	if file == "" || d.visited[file] {
		return
	}

	d.visited[file] = true
	for _, used := range d.kustomizationOutlines[file].Dependencies {
		d.markTreeDeployed(used, dep)
	}
}

// listManifests lists the manifests that a controller would deploy from a directory without a kustomization. For Flux,
// a subdirectory with a kustomization is listed in place of its files. Files without objects are skipped, because
// .sourceignore usually excludes them.
func (d *deployment) listManifests(dep deployer) []string {
	isFlux := dep.fileFilter == nil
	skipsDir := func(dir, relPath string) bool {
		return filepath.Base(dir)[0] == '.' || helm.IsChart(dir) || (!isFlux && !dep.fileFilter(relPath, true))
	}
	skipsFile := func(file, relPath string) bool {
		if isFlux {
			return strings.HasSuffix(file, ".json")
		}
		return !dep.fileFilter(relPath, false)
	}

	manifests := []string{}
	_ = filepath.WalkDir(dep.dir, func(file string, entry fs.DirEntry, err error) error { // the callback never fails
		relPath := filepath.ToSlash(strings.TrimPrefix(file, dep.dir+string(filepath.Separator)))
		// An empty case skips the entry.
		switch {
		case err != nil || file == dep.dir:
		case entry.IsDir() && skipsDir(file, relPath):
			return fs.SkipDir
		case entry.IsDir() && isFlux && hasKustomization(file):
			if !kustomize.ReadOutline(kustomize.FindFile(file)).IsComponent {
				manifests = append(manifests, file)
			}
			return fs.SkipDir
		case !HasManifestName(file) || !document.IsFile(file):
		case kustomize.IsKustomizationFile(file) && hasKustomization(filepath.Dir(file)):
		case skipsFile(file, relPath):
		case slices.ContainsFunc(d.loadDocuments(file), (*document.Document).IsObject):
			manifests = append(manifests, file)
		}
		return nil
	})
	return manifests
}
