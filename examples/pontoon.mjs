// Reads, watches and locks keys in Pontoon, using only Node.js 18 or later.
//
//   node pontoon.mjs get KEY                 print the value of KEY
//   node pontoon.mjs watch PREFIX            print all keys with PREFIX, now and after each change
//   node pontoon.mjs lock NAME COMMAND...    run COMMAND while holding the lock NAME
//
// Copy the parts that you need. PONTOON_ENDPOINTS has the client ports of the members. If they use TLS, set
// PONTOON_CA to the file with their CA certificate (pontoon ca), and PONTOON_TOKEN to an access token.
import { spawn } from "node:child_process"
import { randomUUID } from "node:crypto"
import { readFileSync } from "node:fs"
import http from "node:http"
import https from "node:https"
import { hostname } from "node:os"
import { setTimeout as sleep } from "node:timers/promises"

const { PONTOON_ENDPOINTS, PONTOON_CA, PONTOON_TOKEN } = process.env
const ca = PONTOON_CA && readFileSync(PONTOON_CA)
const members = (PONTOON_ENDPOINTS || "127.0.0.1:9121,127.0.0.1:12380,127.0.0.1:22380").split(",")
  .map(member => member.includes("://") ? member : `http${ca ? "s" : ""}://${member}`)
const TTL = 10_000 // milliseconds until a lock is released if its holder dies

// send sends a request to the first member, and returns the response. If the member fails, send moves it to the end of
// the list. The timeout applies to each pause. (fetch has no such timeout, and no option for the CA certificate.)
async function send(method, path, { headers, body, timeout = 2000 } = {}) {
  const member = members[0]
  if (PONTOON_TOKEN) headers = { ...headers, Authorization: `Bearer ${PONTOON_TOKEN}` }
  try {
    return await new Promise((resolve, reject) => {
      const request = (member.startsWith("https:") ? https : http).request(member + path, { method, headers, ca, timeout })
      request.on("timeout", () => request.destroy(new Error("no response")))
      request.on("error", reject)
      request.on("response", response => {
        if (response.statusCode !== 429 && response.statusCode < 500) return resolve(response)
        request.destroy(new Error(`HTTP ${response.statusCode}`))
      })
      request.end(body)
    })
  } catch (error) {
    if (member === members[0]) members.push(members.shift())
    throw new Error(`${method} ${member}${path}: ${error.message}`)
  }
}

const read = async response => Buffer.concat(await response.toArray())

class Rejected extends Error {}

// call retries a request until a member responds. A write takes effect only once, because all attempts have the same
// Idempotency-Key.
async function call(method, path, { accept = [], headers, ...options } = {}) {
  if (method !== "GET") headers = { ...headers, "Idempotency-Key": randomUUID() }
  for (const start = performance.now(); ; await sleep(100)) {
    try {
      const response = await send(method, path, { headers, ...options })
      const body = await read(response), status = response.statusCode
      if (status >= 300 && !accept.includes(status)) throw new Rejected(`${method} ${path}: ${body}`)
      return { status, headers: response.headers, body }
    } catch (error) {
      if (error instanceof Rejected || performance.now() - start > TTL) throw error
    }
  }
}

const pathOf = key => "/v1/kv/" + encodeURIComponent(key)

// get returns the value of a key, or undefined if the key does not exist.
export async function get(key) {
  const { status, body } = await call("GET", pathOf(key), { accept: [404] })
  return status === 200 ? body : undefined
}

async function* linesOf(response) {
  let rest = ""
  for await (const text of response.setEncoding("utf8")) {
    const lines = (rest + text).split("\n")
    rest = lines.pop()
    yield* lines
  }
}

// watch yields all keys with the prefix as an object, now and after each change.
export async function* watch(prefix) {
  const path = `/v1/watch?prefix=${encodeURIComponent(prefix)}&initial=true&progress=2s`
  for (let keys = {}, last; ; await sleep(100)) {
    const member = members[0]
    try {
      const response = await send("GET", path, { headers: last && { "Last-Event-ID": last }, timeout: 6000 })
      const ok = response.statusCode === 200
      if (!ok && !last) throw new Rejected(await read(response))
      if (!ok || !last) [keys, last] = [{}, undefined] // start over if it is too late to resume
      for await (const line of ok ? linesOf(response) : []) {
        const change = JSON.parse(line)
        for (const { type, entry } of change.events ?? []) {
          if (type === "put") keys[entry.key] = entry.value ?? entry.value_b64
          else delete keys[entry.key]
        }
        if (change.more) continue // a long initial list is split
        last = change.compacted ? undefined : change.revision
        if (change.events || change.initial) yield keys
      }
    } catch (error) {
      if (error instanceof Rejected) throw error
    }
    if (member === members[0]) members.push(members.shift()) // it ended the watch or is not responding
  }
}

// lock waits for a lock, and holds it while work runs. work(fence, lost) must stop when the signal lost is aborted,
// which happens before another process can get the lock. `pontoon lock` uses the same locks.
//
// The fencing token increases with each holder. Writes to other systems should contain it, so that they can reject
// previous holders. For writes to Pontoon, use a transaction with the condition { key: name, create_revision: fence }.
export async function lock(name, work) {
  let deadline, timer, response
  for (;;) {
    // The cluster starts to count the TTL later, but its clock may be slightly faster.
    deadline = performance.now() + 0.9 * TTL
    response = await call("PUT", `${pathOf(name)}?ttl=${TTL}ms`,
      { body: hostname(), headers: { "If-None-Match": "*" }, accept: [412] })
    if (response.status !== 412) break
    try { // wait for a change, for up to 5 seconds
      const headers = { Prefer: "wait=5", "If-None-Match": response.headers.etag }
      await read(await send("GET", pathOf(name), { headers, timeout: 8000 }))
    } catch {
      await sleep(100)
    }
  }
  const lease = "/v1/leases/" + response.headers["kv-lease"], lost = new AbortController()
  const renew = async () => {
    const now = performance.now()
    if (now >= deadline) return lost.abort(new Error(`lost the lock ${name}`))
    const timeout = Math.min(2000, Math.ceil(deadline - now))
    const status = await send("PUT", lease, { timeout }).then(r => r.resume().statusCode, () => 0)
    if (status) deadline = status === 200 ? now + 0.9 * TTL : 0
    timer = setTimeout(renew, status === 200 ? TTL / 3 : 100)
  }
  timer = setTimeout(renew, TTL / 3)
  try {
    return await work(Number(response.headers.etag.replaceAll('"', "")), lost.signal)
  } finally {
    clearTimeout(timer)
    await call("DELETE", lease, { accept: [404] }).catch(() => {}) // the lease then ends after its TTL
  }
}

const [command, key, ...args] = process.argv.slice(2)
if (command === "get") {
  const value = await get(key)
  if (value) process.stdout.write(value)
  else process.exitCode = 1
} else if (command === "watch") {
  for await (const keys of watch(key)) console.log(JSON.stringify(keys))
} else if (command === "lock") {
  process.exitCode = await lock(key, (fence, lost) => new Promise((resolve, reject) => {
    const options = { env: { ...process.env, PONTOON_FENCE: fence }, stdio: "inherit", signal: lost, killSignal: "SIGKILL" }
    spawn(args[0], args.slice(1), options).on("error", reject).on("exit", code => resolve(code ?? 1))
  }))
}
