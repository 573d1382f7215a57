package wire

import (
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

var configAPIs = []api{
	handler(0, 4, (*conn).describeConfigs),
	durable(inTurn(topicTurns, handler(0, 2, (*conn).alterConfigs))),
	durable(inTurn(topicTurns, handler(0, 1, (*conn).incrementalAlterConfigs))),
	handler(0, 1, (*conn).listConfigResources),
}

type (
	configEntry   = kmsg.DescribeConfigsResponseResourceConfig
	configSynonym = kmsg.DescribeConfigsResponseResourceConfigConfigSynonym
	settingEdit   = kmsg.IncrementalAlterConfigsRequestResourceConfig
	resourceEdit  = kmsg.IncrementalAlterConfigsRequestResource
)

// resource is something that has settings.
type resource struct {
	kind kmsg.ConfigResourceType
	name string
}

// maxDescribes is how often one request may name a resource. Clients repeat it to ask for different settings.
const maxDescribes = 4

func (c *conn) describeConfigs(req *kmsg.DescribeConfigsRequest, resp *kmsg.DescribeConfigsResponse) {
	count := map[resource]int{}
	for _, r := range req.Resources {
		key := resource{r.ResourceType, r.ResourceName}
		if count[key]++; count[key] > maxDescribes {
			continue
		}
		entries, err := c.entriesOf(key)
		wanted := filterOf(r.ConfigNames)
		entries = slices.DeleteFunc(entries, func(e configEntry) bool { return !wanted(e.Name) })
		if !req.IncludeSynonyms {
			for i := range entries {
				entries[i].ConfigSynonyms = nil
			}
		}
		resp.Resources = append(resp.Resources, kmsg.DescribeConfigsResponseResource{
			ResourceType: key.kind, ResourceName: key.name, Configs: entries,
			ErrorCode: errorCode(err), ErrorMessage: errorMessage(err),
		})
	}
}

func (c *conn) entriesOf(r resource) ([]configEntry, error) {
	switch r.kind {
	case kmsg.ConfigResourceTypeTopic:
		if err := kafka.CheckTopicName(r.name); err != nil {
			return nil, err
		}
		t, err := c.b.Catalog.Topic(r.name)
		if err != nil {
			return nil, err
		}
		return topicEntries(t.Spec()), nil
	case kmsg.ConfigResourceTypeBroker:
		switch r.name {
		case "": // the cluster's dynamic defaults
			return nil, nil
		case strconv.Itoa(nodeID):
			return c.brokerEntries(), nil
		}
		return nil, refusef(kerr.InvalidRequest, "the only broker has the id %d", nodeID)
	case kmsg.ConfigResourceTypeGroupConfig:
		return c.groupEntries(r.name)
	case kmsg.ConfigResourceTypeBrokerLogger, kmsg.ConfigResourceTypeClientMetrics:
		return nil, nil
	}
	return nil, refusef(kerr.InvalidRequest, "unknown resource type %d", r.kind)
}

// alterConfigs replaces all settings of each resource.
func (c *conn) alterConfigs(req *kmsg.AlterConfigsRequest, resp *kmsg.AlterConfigsResponse) {
	edits := make([]resourceEdit, len(req.Resources))
	for i, r := range req.Resources {
		edits[i].ResourceType, edits[i].ResourceName = r.ResourceType, r.ResourceName
		for _, e := range r.Configs {
			edits[i].Configs = append(edits[i].Configs, settingEdit{Name: e.Name, Value: e.Value})
		}
	}
	resp.Resources = c.editResources(edits, true, req.ValidateOnly)
}

func (c *conn) incrementalAlterConfigs(
	req *kmsg.IncrementalAlterConfigsRequest, resp *kmsg.IncrementalAlterConfigsResponse,
) {
	for _, r := range c.editResources(req.Resources, false, req.ValidateOnly) {
		resp.Resources = append(resp.Resources, kmsg.IncrementalAlterConfigsResponseResource(r))
	}
}

func (c *conn) editResources(edits []resourceEdit, replace, dryRun bool) (out []kmsg.AlterConfigsResponseResource) {
	key := func(r *resourceEdit) resource { return resource{r.ResourceType, r.ResourceName} }
	eachChange(c, edits, key, func(r *resourceEdit, err error) {
		if err == nil {
			err = c.editResource(r, replace, dryRun)
		}
		out = append(out, kmsg.AlterConfigsResponseResource{
			ResourceType: r.ResourceType, ResourceName: r.ResourceName,
			ErrorCode: errorCode(err), ErrorMessage: errorMessage(err),
		})
	})
	return out
}

// editResource changes the settings of a topic or a share group. It makes all of the changes or none.
func (c *conn) editResource(r *resourceEdit, replace, dryRun bool) error {
	if r.ResourceType == kmsg.ConfigResourceTypeGroupConfig {
		return c.editGroup(r, replace, dryRun)
	}
	if r.ResourceType != kmsg.ConfigResourceTypeTopic {
		return refusef(kerr.InvalidRequest, "only the settings of topics and share groups can be changed")
	}
	return c.b.Catalog.EditTopic(r.ResourceName, dryRun, func(s *broker.TopicSpec) error {
		if replace {
			clear(s.Config)
			clear(s.Inert)
		}
		seen := seenSet[string]{}
		for _, e := range r.Configs {
			if !seen.first(e.Name) {
				return refusef(kerr.InvalidRequest, "%s is changed more than once", e.Name)
			}
			if err := editSetting(s, e); err != nil {
				return err
			}
		}
		return nil
	})
}

// editSetting applies one change to spec. The engine validates its own settings afterwards.
func editSetting(spec *broker.TopicSpec, e settingEdit) error {
	s, known := topicSettings[e.Name]
	values, v := s.home(spec), strings.TrimSpace(orEmpty(e.Value))
	switch {
	case e.Op == kmsg.IncrementalAlterConfigOpDelete:
		delete(values, e.Name)
		return nil
	case !known:
		return refusef(kerr.InvalidConfig, "Unknown topic config name: %s", e.Name)
	case e.Value == nil:
		return refusef(kerr.InvalidRequest, "%s has no value", e.Name)
	case e.Op == kmsg.IncrementalAlterConfigOpSet:
	case e.Op != kmsg.IncrementalAlterConfigOpAppend && e.Op != kmsg.IncrementalAlterConfigOpSubtract:
		return refusef(kerr.InvalidRequest, "unknown operation %d", e.Op)
	case s.kind != kmsg.ConfigTypeList:
		return refusef(kerr.InvalidConfig, "%s is not a list", e.Name)
	case len(v) <= maxSetting:
		old, set := values[e.Name]
		if !set {
			old = s.standard
		}
		v = editList(old, v, e.Op == kmsg.IncrementalAlterConfigOpAppend)
	}
	if len(v) > maxSetting {
		return refusef(kerr.InvalidConfig, "the value of %s is longer than %d bytes", e.Name, maxSetting)
	}
	if s.inert != nil && !s.inert(v) {
		return refusef(kerr.InvalidConfig, "invalid value %q for %s", v, e.Name)
	}
	values[e.Name] = nearestSupported(e.Name, v)
	return nil
}

// editList adds items to a list, or removes them. Both are separated by commas.
func editList(list, items string, add bool) string {
	split := func(s string) []string { return strings.Fields(strings.ReplaceAll(s, ",", " ")) }
	have, change := split(list), split(items)
	if add {
		return strings.Join(distinct(append(have, change...)), ",")
	}
	return strings.Join(slices.DeleteFunc(have, func(s string) bool { return slices.Contains(change, s) }), ",")
}

func (c *conn) listConfigResources(req *kmsg.ListConfigResourcesRequest, resp *kmsg.ListConfigResourcesResponse) {
	if req.Version == 0 {
		return // it lists only subscriptions to client metrics
	}
	wanted := filterOf(req.ResourceTypes)
	add := func(kind kmsg.ConfigResourceType, name string) {
		if wanted(int8(kind)) {
			resp.ConfigResources = append(resp.ConfigResources,
				kmsg.ListConfigResourcesResponseConfigResource{Name: name, Type: int8(kind)})
		}
	}
	add(kmsg.ConfigResourceTypeBroker, strconv.Itoa(nodeID))
	for _, name := range c.topicNames() {
		add(kmsg.ConfigResourceTypeTopic, name)
	}
	for _, q := range c.shareGroups() {
		add(kmsg.ConfigResourceTypeGroupConfig, q.Name())
	}
}
