package cluster_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"hash"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

var kafkaSecure = flag.Bool("kafka.secure", false, "run TestSecureBroker, which starts a broker of its own")

// secureSettings makes the listener named PLAINTEXT require TLS, a client certificate and SASL. The controller's
// listener is anonymous.
const secureSettings = `listener.security.protocol.map=PLAINTEXT:SASL_SSL,CONTROLLER:PLAINTEXT
inter.broker.listener.name=PLAINTEXT
ssl.keystore.type=PEM
ssl.keystore.key=%[1]s
ssl.keystore.certificate.chain=%[2]s
ssl.truststore.type=PEM
ssl.truststore.certificates=%[2]s
listener.name.plaintext.ssl.client.auth=required
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.plaintext.plain.sasl.jaas.config=%[3]s.plain.PlainLoginModule required \
  username="admin" password="right" user_admin="right" user_app="right" user_other="right";
listener.name.plaintext.scram-sha-256.sasl.jaas.config=%[3]s.scram.ScramLoginModule required;
listener.name.plaintext.scram-sha-512.sasl.jaas.config=%[3]s.scram.ScramLoginModule required;
listener.name.plaintext.oauthbearer.sasl.jaas.config=%[3]s.oauthbearer.OAuthBearerLoginModule required \
  unsecuredLoginStringClaim_sub="admin";
listener.name.plaintext.oauthbearer.connections.max.reauth.ms=8000
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin;User:ANONYMOUS`

// secureBroker has the users admin, which may do everything, and app and other, which start without rights.
type secureBroker struct {
	seeds []string
	tls   *tls.Config
	dial  dialFunc // nil: TCP
	admin *kgo.Client
	runs  int // of tasks
}

func startSecureBroker(t *testing.T) *secureBroker {
	key := kit.Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "test"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
	}
	der := kit.Must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))(t)
	oneLine := func(kind string, der []byte) string {
		return strings.ReplaceAll(string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})), "\n", `\n`)
	}
	settings := fmt.Sprintf(secureSettings, oneLine("PRIVATE KEY", kit.Must(x509.MarshalPKCS8PrivateKey(key))(t)),
		oneLine("CERTIFICATE", der), "org.apache.kafka.common.security")
	k := kit.Must(realkafka.Start(t.Context(),
		realkafka.Options{Version: *kafkaVersion, Settings: []string{settings}}))(t)
	t.Cleanup(func() { kit.Check(t, k.Close()) })
	b := &secureBroker{seeds: k.Addrs, tls: &tls.Config{
		RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
	}}
	b.tls.RootCAs.AddCert(kit.Must(x509.ParseCertificate(der))(t))
	b.admin = kit.Must(kgo.NewClient(kgo.SeedBrokers(k.Addrs...), kgo.DialTLSConfig(b.tls),
		kgo.SASL(plain.Auth{User: "admin", Pass: "right"}.AsMechanism())))(t)
	t.Cleanup(b.admin.Close)
	for i, h := range []func() hash.Hash{sha256.New, sha512.New} {
		req, salt := kmsg.NewPtrAlterUserSCRAMCredentialsRequest(), []byte("salt")
		req.Upsertions = []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{{
			Name: "admin", Mechanism: int8(i + 1), Iterations: 4096, Salt: salt,
			SaltedPassword: kit.Must(pbkdf2.Key(h, "right", salt, 4096, h().Size()))(t),
		}}
		kit.Check(t, kerr.ErrorForCode(kit.Must(req.RequestWith(t.Context(), b.admin))(t).Results[0].ErrorCode))
	}
	create(t, b.connect(t, cluster.Plain("admin", "right")), "first", 1) // the broker applies changes in order
	return b
}

func (b *secureBroker) connect(t *testing.T, s cluster.SASL) stream.Client {
	return connect(t, b.seeds, cluster.Options{TLS: b.tls, SASL: s, ShareGroups: true})
}

// allow gives rights to app, and waits until the broker has them.
func (b *secureBroker) allow(t *testing.T, kind kmsg.ACLResourceType, name string, ops ...kmsg.ACLOperation) {
	for _, op := range ops {
		req := &kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{{
			ResourceType: kind, ResourceName: name, ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
			Principal: "User:app", Host: "*", Operation: op, PermissionType: kmsg.ACLPermissionTypeAllow,
		}}}
		kit.Check(t, kerr.ErrorForCode(kit.Must(req.RequestWith(t.Context(), b.admin))(t).Results[0].ErrorCode))
		find := &kmsg.DescribeACLsRequest{
			ResourceType: kind, ResourceName: &name, ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
			Operation: op, PermissionType: kmsg.ACLPermissionTypeAllow,
		}
		kit.Await(t, hang, "the ACL applies", func() bool {
			return len(kit.Must(find.RequestWith(t.Context(), b.admin))(t).Resources) > 0
		})
	}
}

// unsignedTokens makes tokens for Kafka's unsecured validator, and counts them.
func unsignedTokens(life time.Duration, made *atomic.Int32) cluster.SASL {
	return cluster.OAuthBearer(func(context.Context) (string, error) {
		made.Add(1)
		encode := base64.RawURLEncoding.EncodeToString
		claims := fmt.Appendf(nil, `{"sub":"admin","exp":%d}`, time.Now().Add(life).Unix())
		return encode([]byte(`{"alg":"none"}`)) + "." + encode(claims) + ".", nil
	})
}

// TLS, each SASL mechanism and the manual's ACLs work on a real broker, and each refusal names its cause.
func TestSecureBroker(t *testing.T) {
	if !*kafkaSecure {
		t.Skip("needs -kafka.secure, Java and Maven")
	}
	b := startSecureBroker(t)
	var tokens atomic.Int32
	for name, s := range map[string]struct{ right, wrong cluster.SASL }{
		"PLAIN":         {cluster.Plain("admin", "right"), cluster.Plain("admin", "wrong")},
		"SCRAM-SHA-256": {cluster.ScramSHA256("admin", "right"), cluster.ScramSHA256("admin", "wrong")},
		"SCRAM-SHA-512": {cluster.ScramSHA512("admin", "right"), cluster.ScramSHA512("admin", "wrong")},
		"OAUTHBEARER":   {unsignedTokens(time.Hour, &tokens), unsignedTokens(-time.Hour, &tokens)},
	} {
		t.Run(name, func(t *testing.T) {
			c := b.connect(t, s.right)
			create(t, c, name, 1)
			fill(t, c, tp(name, 0), 0, 3)
			kit.Eq(t, "records", values(drain(t, c, stream.ReadCommitted, tp(name, 0))), numbers(0, 3))
			_, err := cluster.Connect(t.Context(), b.seeds, &cluster.Options{TLS: b.tls, SASL: s.wrong})
			kit.ErrorOf(t, "wrong credentials", err, cluster.ErrAccessDenied)
		})
	}
	t.Run("a lease outlives its token", func(t *testing.T) {
		skipWithoutQueues(t)
		c := b.connect(t, unsignedTokens(time.Hour, &tokens))
		fill(t, c, tp("first", 0), 0, 1)
		q := kit.Must(c.NewQueue(t.Context(), stream.QueueConfig{Group: "first", Topics: []string{"first"}}))(t)
		d, before := receive(t, q, "0", 1), tokens.Load()
		<-time.After(11 * time.Second)
		kit.Check(t, q.Accept(t.Context(), d))
		kit.Eq(t, "new tokens", tokens.Load() > before, true)
	})
	t.Run("mistakes", b.testMistakes)
	t.Run("ACLs", b.testACLs)
	t.Run("rights", b.testRights)
	t.Run("hidden queues", b.testHiddenQueues)
	t.Run("only Write", b.testWriteOnly)
}

func (b *secureBroker) testMistakes(t *testing.T) {
	s := cluster.Plain("admin", "right")
	for want, o := range map[string]cluster.Options{
		"tls":               {SASL: s},
		"sasl":              {TLS: b.tls},
		"unknown authority": {SASL: s, TLS: &tls.Config{RootCAs: x509.NewCertPool()}},
		"match other":       {SASL: s, TLS: &tls.Config{RootCAs: b.tls.RootCAs, ServerName: "other"}},
		"certificate":       {SASL: s, TLS: &tls.Config{RootCAs: b.tls.RootCAs}},
	} {
		_, err := cluster.Connect(t.Context(), b.seeds, &o)
		t.Log(err)
		if err == nil || !strings.Contains(strings.ToLower(err.Error()), want) {
			t.Errorf("the error does not say %q", want)
		}
	}
}

func (b *secureBroker) testACLs(t *testing.T) {
	skipWithoutQueues(t)
	const topic, group, id = kmsg.ACLResourceTypeTopic, kmsg.ACLResourceTypeGroup, kmsg.ACLResourceTypeTransactionalId
	const read, write, configs = kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationDescribeConfigs
	ctx, c := t.Context(), b.connect(t, cluster.Plain("app", "right"))
	denied := func(_ any, err error) {
		t.Helper()
		if !errors.Is(err, cluster.ErrAccessDenied) || errors.Is(err, stream.ErrOutcomeUnknown) {
			t.Errorf("got %v, want a certain ErrAccessDenied", err)
		}
	}
	denied(nil, c.Admin().CreateTopic(ctx, "t", stream.TopicConfig{}))
	b.allow(t, topic, "t", kmsg.ACLOperationCreate)
	create(t, c, "t", 1)
	denied(c.NewProducer(ctx, stream.ProducerConfig{})) // an id takes the right to write to some topic
	b.allow(t, topic, "other", write)
	p, r := newProducer(t, c, stream.ProducerConfig{}), &stream.Record{Topic: "t", Value: []byte("0")}
	denied(p.ProduceSync(ctx, r))
	b.allow(t, topic, "t", kmsg.ACLOperationDescribe)
	denied(p.ProduceSync(ctx, r))
	b.allow(t, topic, "t", write)
	kit.Must(p.ProduceSync(ctx, r))(t)
	kit.Must(c.Admin().EnsureTopic(ctx, "t", stream.TopicConfig{}))(t)
	kit.Eq(t, "topics", len(kit.Must(c.Admin().Topics(ctx))(t)), 1)
	denied(nil, c.Admin().DeleteTopic(ctx, "t"))

	cfg := stream.QueueConfig{Group: "q", Topics: []string{"t"}}
	for _, op := range []kmsg.ACLOperation{read, configs, kmsg.ACLOperationAlterConfigs} {
		denied(c.NewQueue(ctx, cfg))
		b.allow(t, group, "q", op)
	}
	q := kit.Must(c.NewQueue(ctx, cfg))(t)
	kit.Await(t, hang, "Receive names the refusal", func() bool {
		return errors.Is(tryReceive(t, q), cluster.ErrAccessDenied)
	})
	denied(c.NewConsumer(ctx, memberConfig()))
	b.allow(t, group, "g", read)
	co := newConsumer(t, c, memberConfig())
	kit.Await(t, hang, "Poll names the refusal", func() bool {
		_, err := co.Poll(ctx, 1)
		return errors.Is(err, cluster.ErrAccessDenied)
	})
	b.allow(t, topic, "t", read)
	kit.Check(t, q.Accept(ctx, receive(t, q, "0", 1)))
	co.Resume(tp("t", 0))
	gather(t, co, 1)
	kit.Check(t, co.Commit(ctx))
	b.allow(t, kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationDescribe) // lists others' groups too
	kit.Eq(t, "groups", len(kit.Must(c.Admin().Groups(ctx))(t)), 2)
	kit.Must(c.Admin().Explain(ctx, "q"))(t)
	denied(c.Admin().Groups(ctx, "first"))

	denied(c.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "tx"}))
	b.allow(t, id, "tx", write)
	tx := kit.Must(newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"}).Begin(ctx))(t)
	kit.Must(tx.ProduceSync(ctx, r))(t)
	kit.Check(t, tx.Commit(ctx))
	b.allow(t, id, "runnel.name.n", write)
	denied(c.NewProducer(ctx, stream.ProducerConfig{Name: "n"}))
	b.allow(t, topic, "_runnel_sequences", kmsg.ACLOperationCreate, read, write, configs)
	r.Sequence = 1
	kit.Must(newProducer(t, c, stream.ProducerConfig{Name: "n"}).ProduceSync(ctx, r))(t)
}
