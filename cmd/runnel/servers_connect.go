package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// clusterFlags say how to reach a Kafka cluster or a Runnel server.
type clusterFlags struct {
	seeds                       []string
	seedsFlag                   string
	prefix                      string        // of the flags of addLogin, in a command whose own server has flags of those names
	companions                  []*pflag.Flag // of addServers
	options                     cluster.Options
	needsNoQueues               bool // the command only produces and consumes
	tls                         bool
	ca, cert, key               string
	mechanism, user, secretFile string
}

// addSeeds adds the flag for the brokers' addresses. It leaves the checks to checkSeeds, because the error of a flag shows its value,
// which may hold a password.
func (f *clusterFlags) addSeeds(c *cobra.Command, name, usage string) {
	f.seedsFlag = "--" + name
	c.Flags().Func(name, usage, func(s string) error {
		f.seeds = append(f.seeds, strings.Split(s, ",")...)
		return nil
	})
}

func (f *clusterFlags) checkSeeds() error {
	switch all := strings.Join(f.seeds, ","); {
	case strings.ContainsAny(all, " /"):
		return fmt.Errorf("%s takes host:port, without a scheme or spaces", f.seedsFlag)
	case strings.Contains(all, "@"):
		return fmt.Errorf("%s takes host:port, without a user or password; use %s, %s and %s",
			f.seedsFlag, f.flag("sasl"), f.flag("sasl-user"), f.flag("sasl-password-file"))
	case slices.Contains(f.seeds, ""):
		return fmt.Errorf("%s has an empty address", f.seedsFlag)
	}
	return nil
}

// addTarget adds the flags of move.
func (f *clusterFlags) addTarget(c *cobra.Command) {
	f.addSeeds(c, "to", "`brokers` of the cluster, as host:port,host:port")
	require(c, "to")
	c.Flags().IntVar(&f.options.ReplicationFactor, "replication-factor", 0,
		"replicas of new topics (default: the cluster's, but at least 3 if it has 3 brokers)")
	c.Flags().IntVar(&f.options.MaxRequestBytes, "max-request-size", 0,
		"largest request in `bytes`, for brokers that accept less than 1 MiB (default 1048576)")
	f.options.TopicDefaults = map[string]string{}
	c.Flags().Func("config", "a further `name=value` for new topics, such as compression.type=zstd", func(s string) error {
		name, value, _ := strings.Cut(s, "=")
		f.options.TopicDefaults[name] = withoutUnit(name, value)
		if name == "" || value == "" {
			return errors.New("want name=value")
		}
		return nil
	})
	f.addLogin(c)
}

// addServers adds --servers and its companions, the flags that need it, to a command and its subcommands.
func (f *clusterFlags) addServers(c *cobra.Command) {
	own := &cobra.Command{}
	f.addSeeds(own, "servers", "a Runnel server or Kafka `brokers`, as host:port,host:port")
	durationFlag(own, &f.options.RequestTimeout, "request-timeout", "wait this `duration` for a server or a keeper (default 30s)")
	f.addLogin(own)
	f.addCompanions(c, own)
}

// addCacheDir adds --cache-dir, a companion of --servers that only queues need.
func (f *clusterFlags) addCacheDir(c *cobra.Command) {
	own := &cobra.Command{}
	nameFlag(own, &f.options.CacheDir, "cache-dir", "`directory` for the state of a queue on Kafka that has no keeper (default: the temporary one)")
	f.addCompanions(c, own)
}

// addCompanions gives the flags of own to a command and its subcommands.
func (f *clusterFlags) addCompanions(c, own *cobra.Command) {
	c.PersistentFlags().AddFlagSet(own.Flags())
	own.Flags().VisitAll(func(flag *pflag.Flag) { f.companions = append(f.companions, flag) })
}

// checkUnused refuses a companion of --servers on a command line that has a directory.
func (f *clusterFlags) checkUnused(c *cobra.Command) error {
	for _, flag := range f.companions {
		if flag.Changed {
			return usageError(c, "--%s needs --servers", flag.Name)
		}
	}
	return nil
}

func (f *clusterFlags) addLogin(c *cobra.Command) {
	c.Flags().BoolVar(&f.tls, f.prefix+"tls", false, "connect with TLS; the other "+f.flag("tls")+" flags imply it")
	nameFlag(c, &f.ca, f.prefix+"tls-ca", "PEM `file` of the certificates to trust (default: the system's)")
	nameFlag(c, &f.cert, f.prefix+"tls-cert", "PEM `file` of the client's certificate")
	nameFlag(c, &f.key, f.prefix+"tls-key", "PEM `file` of the client's key")
	c.MarkFlagsRequiredTogether(f.prefix+"tls-cert", f.prefix+"tls-key")
	nameFlag(c, &f.mechanism, f.prefix+"sasl", "`mechanism`: plain, scram-sha-256, scram-sha-512 or oauthbearer")
	nameFlag(c, &f.user, f.prefix+"sasl-user", "user `name` for plain and scram")
	nameFlag(c, &f.secretFile, f.prefix+"sasl-password-file", "`file` with the password or token (default: $"+f.passwordVariable()+")")
}

// flag returns a flag of addLogin as the user writes it.
func (f *clusterFlags) flag(name string) string { return "--" + f.prefix + name }

// passwordVariable has the prefix too, so that the password of a command's own server is never sent to a cluster.
func (f *clusterFlags) passwordVariable() string {
	return "RUNNEL_" + strings.ToUpper(strings.ReplaceAll(f.prefix, "-", "_")) + "SASL_PASSWORD"
}

// load checks the flags, and sets the options for TLS and SASL.
func (f *clusterFlags) load() (err error) {
	if f.options.TLS, err = f.tlsConfig(); err != nil {
		return err
	}
	if f.options.SASL, err = f.sasl(); err != nil {
		return err
	}
	return f.checkSeeds()
}

func (f *clusterFlags) connect(ctx context.Context) (stream.Client, error) {
	if err := f.load(); err != nil {
		return nil, err
	}
	return cluster.Connect(ctx, f.seeds, &f.options)
}

func (f *clusterFlags) tlsConfig() (*tls.Config, error) {
	if !f.tls && f.ca == "" && f.cert == "" {
		return nil, nil
	}
	c := &tls.Config{}
	if f.ca != "" {
		pem, err := os.ReadFile(f.ca)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.flag("tls-ca"), err)
		}
		if c.RootCAs = x509.NewCertPool(); !c.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s: %s has no PEM certificate", f.flag("tls-ca"), f.ca)
		}
	}
	if f.cert != "" {
		pair, err := tls.LoadX509KeyPair(f.cert, f.key)
		if err != nil {
			return nil, fmt.Errorf("%s and %s: %w", f.flag("tls-cert"), f.flag("tls-key"), err)
		}
		c.Certificates = []tls.Certificate{pair}
	}
	return c, nil
}

func (f *clusterFlags) sasl() (none cluster.SASL, _ error) {
	if f.mechanism+f.user+f.secretFile == "" {
		return none, nil
	}
	name := strings.ToLower(f.mechanism)
	withPassword := map[string]func(user, password string) cluster.SASL{
		"plain": cluster.Plain, "scram-sha-256": cluster.ScramSHA256, "scram-sha-512": cluster.ScramSHA512,
	}[name]
	secret, err := f.secret()
	switch {
	case name == "oauthbearer": // read for each connection, because a move can outlast a token
		return cluster.OAuthBearer(func(context.Context) (string, error) { return f.secret() }), err
	case withPassword == nil:
		return none, errors.New(f.flag("sasl") + " must be plain, scram-sha-256, scram-sha-512 or oauthbearer")
	case f.user == "":
		return none, fmt.Errorf("%s %s needs %s", f.flag("sasl"), name, f.flag("sasl-user"))
	default:
		return withPassword(f.user, secret), err
	}
}

func (f *clusterFlags) secret() (string, error) {
	secret := os.Getenv(f.passwordVariable())
	if f.secretFile != "" {
		text, err := os.ReadFile(f.secretFile)
		if err != nil {
			return "", fmt.Errorf("%s: %w", f.flag("sasl-password-file"), err)
		}
		secret = strings.TrimRight(string(text), "\r\n")
	}
	if secret == "" {
		return "", fmt.Errorf("%s needs a password or token, in %s or $%s", f.flag("sasl"), f.flag("sasl-password-file"), f.passwordVariable())
	}
	return secret, nil
}
