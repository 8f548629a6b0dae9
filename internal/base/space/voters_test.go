package space

import "testing"

func voterWithDisk(disk, volume int64) Voter {
	return Voter{StateLimits: StateLimits{Disk: disk, Volume: volume}}
}

func TestMaxStateOnDisks(t *testing.T) {
	const reserve, data, current = 20, 50, 800
	roomy := voterWithDisk(900, 1000)
	crowded := voterWithDisk(100, 1000)
	full := voterWithDisk(0, 1000)
	small := voterWithDisk(200, 300)
	shrunk := voterWithDisk(0, 300)
	tooSmall := voterWithDisk(40, 40)
	for name, tt := range map[string]struct {
		voters Voters
		want   int64
	}{
		"one crowded disk":            {Voters{crowded, roomy, roomy}, 900},
		"one full disk":               {Voters{roomy, full, roomy}, 900},
		"two crowded disks":           {Voters{crowded, roomy, crowded}, 100},
		"the majority needs it":       {Voters{crowded, full, roomy}, 100},
		"there is no majority":        {Voters{crowded, full, full}, 1000},
		"one small volume":            {Voters{roomy, roomy, small}, 300},
		"one volume in a full pool":   {Voters{roomy, roomy, shrunk}, current},
		"all volumes in full pools":   {Voters{shrunk, shrunk, shrunk}, current},
		"one volume is too small":     {Voters{roomy, roomy, tooSmall}, current},
		"one too small and one small": {Voters{roomy, roomy, roomy, small, tooSmall}, 300},
		"two volumes are too small":   {Voters{roomy, tooSmall, tooSmall}, 40},
		"a single member":             {Voters{crowded}, 100},
		"two voters":                  {Voters{roomy, crowded}, 100},
		"no sizes were reported":      {Voters{{}}, Unlimited},
	} {
		if got := tt.voters.MaxStateOnDisks(reserve, data, current); got != tt.want {
			t.Errorf("%s: the limit is %d, want %d", name, got, tt.want)
		}
	}
}

func TestMaxDataOnVolumes(t *testing.T) {
	for name, tt := range map[string]struct {
		volumes []int64
		reserve Reserve
		want    int64
	}{
		"a single member":           {[]int64{300}, 100, 300},
		"a small minority":          {[]int64{900, 300, 800}, 100, 800},
		"a small majority":          {[]int64{900, 300, 200}, 100, 300},
		"half of the voters":        {[]int64{900, 900, 300, 200}, 100, 300},
		"below half of the reserve": {[]int64{10}, 100, 50},
		"an unknown size":           {[]int64{0}, 100, Unlimited},
		"one size is unknown":       {[]int64{0, 300, 800}, 100, 800},
		"no reserve":                {[]int64{300}, 0, Unlimited},
		"no voters":                 {nil, 100, Unlimited},
	} {
		var voters Voters
		for _, volume := range tt.volumes {
			voters = append(voters, voterWithDisk(0, volume))
		}
		if got := voters.MaxDataOnVolumes(tt.reserve); got != tt.want {
			t.Errorf("%s: the limit is %d, want %d", name, got, tt.want)
		}
	}
}

// A store within the sizing guide never meets the limit, even if the file system uses a tenth of the disk for itself.
func TestSizingGuideStaysBelowVolumeLimit(t *testing.T) {
	factor := int64(numberIn(t, "docs/deploy.md", `\| disk \| (\d+) times the data`))
	extra := int64(numberIn(t, "docs/deploy.md", `\| disk \|.* plus (\d+) MiB`)) * mib
	for _, reserve := range []Reserve{128 * mib, 256 * mib, 4096 * mib} {
		for data := int64(mib); data < 1<<40; data += data / 8 {
			disk := Disk{Files: Files{Size: (factor*data + extra) / 10 * 9}, Reserve: reserve}
			voters := Voters{{StateLimits: disk.Plan().Limits}}
			if limit := voters.MaxDataOnVolumes(reserve); limit < data {
				t.Errorf("with a reserve of %d MiB, the limit is %d MiB, want at least %d", reserve/mib, limit/mib, data/mib)
			}
		}
	}
}
