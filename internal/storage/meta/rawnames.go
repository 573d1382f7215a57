package meta

import (
	"encoding/json"
	"unicode/utf8"
)

// rawNames holds the exact bytes of an object's strings that are not UTF-8, by JSON field name. JSON cannot represent
// such strings. The fields themselves have U+FFFD for invalid bytes.
type rawNames struct {
	Raw map[string][]byte `json:"raw,omitempty"`
}

// nameFields lists the strings of an object that may hold any bytes, by JSON field name.
type nameFields map[string]*string

func (f nameFields) raw() rawNames {
	raw := map[string][]byte{}
	for field, s := range f {
		if !utf8.ValidString(*s) {
			raw[field] = []byte(*s)
		}
	}
	return rawNames{raw}
}

// unmarshal decodes data into the object that f points into, then restores the exact bytes.
func (f nameFields) unmarshal(data []byte, object any) error {
	if err := json.Unmarshal(data, object); err != nil {
		return err
	}
	var r rawNames
	if err := json.Unmarshal(data, &r); err != nil {
		return err
	}
	for field, s := range f {
		if b, ok := r.Raw[field]; ok {
			*s = string(b)
		}
	}
	return nil
}

func (g *Group) names() nameFields {
	return nameFields{"type": &g.Type, "protocol": &g.Protocol, "leader": &g.Leader}
}

// plainGroup is a Group without its JSON methods.
type plainGroup Group

// storedGroup is the JSON form of a group. An amendable group stores its members in BeforeAmendments. A version that ignores
// amendments then sees an empty group, and not members whose partitions have moved since.
type storedGroup struct {
	plainGroup
	BeforeAmendments []GroupMember `json:"beforeAmendments,omitempty"`
	rawNames
}

// MarshalJSON writes a storedGroup.
func (g Group) MarshalJSON() ([]byte, error) {
	stored := storedGroup{plainGroup: plainGroup(g), rawNames: g.names().raw()}
	if g.Amendable {
		stored.Members, stored.BeforeAmendments = nil, g.Members
	}
	return json.Marshal(stored)
}

// UnmarshalJSON reads a storedGroup.
func (g *Group) UnmarshalJSON(data []byte) error {
	var stored storedGroup
	err := (*Group)(&stored.plainGroup).names().unmarshal(data, &stored)
	*g = Group(stored.plainGroup)
	if g.Amendable {
		g.Members = stored.BeforeAmendments
	}
	return err
}

func (m *GroupMember) names() nameFields {
	return nameFields{"id": &m.ID, "instance": &m.InstanceID, "client": &m.ClientID, "host": &m.Host}
}

// MarshalJSON adds rawNames.
func (m GroupMember) MarshalJSON() ([]byte, error) {
	type plain GroupMember
	return json.Marshal(struct {
		plain
		rawNames
	}{plain(m), m.names().raw()})
}

// UnmarshalJSON applies rawNames.
func (m *GroupMember) UnmarshalJSON(data []byte) error {
	type plain GroupMember
	return m.names().unmarshal(data, (*plain)(m))
}

func (o *TxnOffset) names() nameFields {
	return nameFields{"group": &o.Group, "metadata": &o.Metadata}
}

// MarshalJSON adds rawNames.
func (o TxnOffset) MarshalJSON() ([]byte, error) {
	type plain TxnOffset
	return json.Marshal(struct {
		plain
		rawNames
	}{plain(o), o.names().raw()})
}

// UnmarshalJSON applies rawNames.
func (o *TxnOffset) UnmarshalJSON(data []byte) error {
	type plain TxnOffset
	return o.names().unmarshal(data, (*plain)(o))
}
