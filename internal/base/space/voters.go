package space

import (
	"cmp"
	"slices"
)

// Voter is the room that one voter has reported.
type Voter struct {
	StateLimits
	MaxData int64 // the limit for the data in its memory; zero means no limit
}

// Voters lists all voters in a cluster. Each of them stores the same state, so their room determines the cluster's
// limits.
type Voters []Voter

// maxDataOnVolume returns the largest data size at which the snapshot can still be replaced. Only a new
// snapshot frees the space of deleted keys. A snapshot that fits in half of the reserve can always be written.
func (v Voter) maxDataOnVolume(r Reserve) int64 {
	return max(cmp.Or(v.Volume, Unlimited), int64(r)/2)
}

// MaxDataOnVolumes returns the size of the data that a majority of the volumes has room for. A volume of unknown size
// has room for any data. A reserve of zero turns the limit off.
func (voters Voters) MaxDataOnVolumes(r Reserve) int64 {
	if r == 0 {
		return Unlimited
	}
	var limits []int64
	for _, v := range voters {
		limits = append(limits, v.maxDataOnVolume(r))
	}
	return voters.roomOnMajority(limits)
}

// MaxStateOnDisks returns the size of the state that the voters' disks have room for, given the size of the data and
// the current limit for the state.
//
// The state must fit on every volume. However, a voter that would be out of space even without a history cannot lower
// the current limit. Other programs shorten the history only if they leave too little space on a majority of the disks.
func (voters Voters) MaxStateOnDisks(r Reserve, data, current int64) int64 {
	limit := int64(Unlimited)
	var disks []int64
	for _, v := range voters {
		volume := cmp.Or(v.Volume, Unlimited)
		if v.Disk == 0 || data > v.maxDataOnVolume(r) {
			volume = max(volume, current)
		}
		limit = min(limit, volume)

		if v.Disk > 0 {
			disks = append(disks, v.Disk)
		}
	}
	return min(limit, voters.roomOnMajority(disks))
}

// roomOnMajority returns the largest size that is within the limits of a majority of the voters, or Unlimited if there
// are too few limits for a majority.
func (voters Voters) roomOnMajority(limits []int64) int64 {
	majority := len(voters)/2 + 1
	if len(limits) < majority {
		return Unlimited
	}
	slices.Sort(limits)
	return limits[len(limits)-majority]
}

// MaxDataWithoutMinority returns the lowest MaxData, but ignores a minority of the voters if the data exceeds their
// limits. The result is 0 if there are no voters.
func (voters Voters) MaxDataWithoutMinority(data int64) int64 {
	var limits []int64
	for _, v := range voters {
		limits = append(limits, cmp.Or(v.MaxData, Unlimited))
	}
	slices.Sort(limits)
	for ignored, limit := range limits {
		if data <= limit || ignored == len(voters)/2 {
			return limit
		}
	}
	return 0
}
