recover: {member: 2, dryRun: true}
spread: {nodes: preferred}
