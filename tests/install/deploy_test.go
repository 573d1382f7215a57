package install

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const (
	unitFile        = "examples/deploy/mailer.service"
	dockerfile      = "examples/deploy/Dockerfile"
	statefulSetFile = "examples/deploy/statefulset.yaml"
	standbyFile     = "examples/deploy/standby.yaml"
)

type labels map[string]string

// selects reports whether a selector with these labels matches a pod.
func (l labels) selects(pod labels) bool {
	for key, value := range l {
		if pod[key] != value {
			return false
		}
	}
	return len(l) > 0
}

type selector struct {
	MatchLabels labels `yaml:"matchLabels"`
}

// workload has the fields of a Deployment or a StatefulSet that the tests need.
type workload struct {
	Spec struct {
		MinReadySeconds     int    `yaml:"minReadySeconds"`
		PodManagementPolicy string `yaml:"podManagementPolicy"`
		Selector            selector
		Strategy            struct {
			RollingUpdate struct {
				MaxUnavailable int `yaml:"maxUnavailable"`
			} `yaml:"rollingUpdate"`
		}
		Template struct {
			Metadata struct{ Labels labels }
			Spec     podSpec
		}
	}
}

type podSpec struct {
	Affinity struct {
		PodAntiAffinity struct {
			Required []struct {
				TopologyKey   string   `yaml:"topologyKey"`
				LabelSelector selector `yaml:"labelSelector"`
			} `yaml:"requiredDuringSchedulingIgnoredDuringExecution"`
		} `yaml:"podAntiAffinity"`
	}
	Tolerations []struct {
		Key, Effect string
		Seconds     *int `yaml:"tolerationSeconds"`
	}
	Containers []struct {
		Env          []struct{ Name string }
		VolumeMounts []struct {
			MountPath string `yaml:"mountPath"`
			ReadOnly  bool   `yaml:"readOnly"`
		} `yaml:"volumeMounts"`
	}
	Volumes []struct {
		EmptyDir struct{ Medium string } `yaml:"emptyDir"`
	}
}

// manifest decodes the object of a file that has this kind and name.
func manifest[T any](t *testing.T, file, kind, name string) (object T) {
	t.Helper()
	for document := range strings.SplitSeq(readFile(t, file), "---\n") {
		var head struct {
			Kind     string
			Metadata struct{ Name string }
		}
		kit.Check(t, yaml.Unmarshal([]byte(document), &head))
		if head.Kind == kind && head.Metadata.Name == name {
			kit.Check(t, yaml.Unmarshal([]byte(document), &object))
			return object
		}
	}
	t.Fatalf("%s has no %s %s", file, kind, name)
	return object
}

// setting returns what the pattern's group matches in a file.
func setting(t *testing.T, file, pattern string) string {
	t.Helper()
	m := regexp.MustCompile("(?m)" + pattern).FindStringSubmatch(readFile(t, file))
	if m == nil {
		t.Fatalf("%s has no %s", file, pattern)
	}
	return m[1]
}

// A fix that follows a bad release leaves the pod that serves, and replaces the bad one.
func TestManifestsLetAFixThrough(t *testing.T) {
	// Of two old pods, the Deployment controller at once deletes the older one unless that is available, whatever maxSurge is. A pod
	// that has taken the engine back is unavailable for minReadySeconds.
	writer := manifest[workload](t, standbyFile, "Deployment", "mailer").Spec
	kit.Eq(t, "minReadySeconds", writer.MinReadySeconds, 0)
	kit.Eq(t, "maxUnavailable", writer.Strategy.RollingUpdate.MaxUnavailable, 0)

	// So the old pod goes once the new one is ready, and the fallback must be a pod that the deploy does not touch.
	standby := manifest[workload](t, standbyFile, "Deployment", "mailer-standby").Spec
	kit.Eq(t, "the writer's Deployment selects the standby", writer.Selector.MatchLabels.selects(standby.Template.Metadata.Labels), false)
	kit.Eq(t, "maxUnavailable of the standby", standby.Strategy.RollingUpdate.MaxUnavailable, 1)
	kit.Eq(t, "variables of the standby", standby.Template.Spec.Containers[0].Env, []struct{ Name string }{{"STANDBY"}})
	kit.Contains(t, readFile(t, "docs/operating/remote.md"), `AutoRank: os.Getenv("STANDBY") == ""`)

	service := manifest[struct{ Spec struct{ Selector labels } }](t, standbyFile, "Service", "mailer").Spec
	kit.Eq(t, "the Service selects the writer", service.Selector.selects(writer.Template.Metadata.Labels), true)
	kit.Eq(t, "the Service selects the standby", service.Selector.selects(standby.Template.Metadata.Labels), true)

	// Under the default policy, a StatefulSet updates nothing while its pod is not ready.
	kit.Eq(t, "podManagementPolicy", manifest[workload](t, statefulSetFile, "StatefulSet", "mailer").Spec.PodManagementPolicy, "Parallel")
}

// A lost node takes only one of the two pods, and that is replaced soon.
func TestManifestsOutlastALostNode(t *testing.T) {
	writer := manifest[workload](t, standbyFile, "Deployment", "mailer").Spec.Template
	standby := manifest[workload](t, standbyFile, "Deployment", "mailer-standby").Spec.Template
	for _, pod := range []podSpec{writer.Spec, standby.Spec} {
		var short []string
		for _, toleration := range pod.Tolerations {
			if toleration.Effect == "NoExecute" && toleration.Seconds != nil && *toleration.Seconds <= 30 {
				short = append(short, toleration.Key)
			}
		}
		kit.Eq(t, "short tolerations", short, []string{"node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"})
	}

	rules := standby.Spec.Affinity.PodAntiAffinity.Required
	if len(rules) != 1 {
		t.Fatalf("the standby has %d required rules of anti-affinity, want 1", len(rules))
	}
	kit.Eq(t, "topologyKey", rules[0].TopologyKey, "kubernetes.io/hostname")
	kit.Eq(t, "the standby avoids the writer", rules[0].LabelSelector.MatchLabels.selects(writer.Metadata.Labels), true)
	kit.Eq(t, "rules that would make a deploy need a third node", len(writer.Spec.Affinity.PodAntiAffinity.Required), 0)
}

// The unit, the container and each pod have a temporary directory that exists, is writable and is on a disk.
func TestDeploymentsHaveATemporaryDirectory(t *testing.T) {
	kit.Eq(t, "TMPDIR of the unit", setting(t, unitFile, `^Environment=TMPDIR=(.+)`), "/var/cache/"+setting(t, unitFile, `^CacheDirectory=(.+)`))

	temp := setting(t, dockerfile, `^ENV TMPDIR=(.+)`)
	kit.Eq(t, "the volume of docker run", setting(t, "examples/deploy/README.md", ` -v \S+?:(\S+)`), temp)
	kit.Eq(t, "TMPDIR is the engine's directory", setting(t, dockerfile, `"-dir", "(.+?)"`) == temp, false)
	for _, w := range []workload{
		manifest[workload](t, statefulSetFile, "StatefulSet", "mailer"),
		manifest[workload](t, standbyFile, "Deployment", "mailer"),
		manifest[workload](t, standbyFile, "Deployment", "mailer-standby"),
	} {
		pod := w.Spec.Template.Spec
		var writable []string
		for _, mount := range pod.Containers[0].VolumeMounts {
			if !mount.ReadOnly {
				writable = append(writable, mount.MountPath)
			}
		}
		kit.Eq(t, "a volume is mounted at TMPDIR", slices.Contains(writable, temp), true)
		for _, volume := range pod.Volumes {
			kit.Eq(t, "the medium of the volume", volume.EmptyDir.Medium, "")
		}
	}
}
