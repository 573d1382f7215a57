package costs

import (
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func init() { features["4 shards of 5 MB"] = shards }

func shards(s *scene) func(int) {
	all := kit.Must(state.NewShards(s.open(stream.Options{}), config, 4, handleChanges))(s)
	s.keepCacheOnDisk(all.For(""))
	streamtest.Go(s, all.Run)
	return s.storeAccounts(20, all.For)
}
