// The jobs of one queue. The list is loaded only when the user asks, so no job changes its row before a click.

import { go, jobsAddress, STAGES } from "/console/address.js";
import { change, post } from "/console/api.js";
import { openDialog, sentence, toast } from "/console/dialog.js";
import { byId, fill, iconButton, make, segments, update } from "/console/dom.js";
import { clock, count, counted, duration } from "/console/format.js";

export const KINDS = { stuck: "bad", busy: "warn" };
const COUNTS = [50, 250, 1000];
const PREVIEW_MAX = 200;

// Return the kind of a queue, what is special about it, and what to do.
export const stateOf = ({ kind, db, state, remark, advice }) => [
  make("small", {}, kind, db > 0 && ` in db${db}`),
  remark ? make("span", { class: `pill ${KINDS[state] ?? ""}` }, sentence(remark)) : null,
  advice ? make("span", { class: "advice", title: advice }, advice) : null,
];

const preview = (text) => ([...text].length > PREVIEW_MAX ? `${[...text].slice(0, PREVIEW_MAX).join("")}…` : text);
const ageOf = ({ age_s: seconds }) => (seconds === null ? "" : duration(seconds));

function dueOf({ due_in_s: seconds }) {
  if (seconds === null) return "";
  return seconds >= 0 ? `in ${duration(seconds)}` : `${duration(-seconds)} ago`;
}

// `pairs`: [name, text]. Those without a text are left out.
const facts = (pairs) => make("dl", { class: "fields job" },
  pairs.filter(([, text]) => text).map(([name, text]) => [make("dt", {}, name), make("dd", {}, make("code", {}, text))]));

export class JobsPane {
  // `view` is {name, kind, db, stage}. `before` is the pane that was open last, or null.
  constructor(view, mayChange, before) {
    Object.assign(this, { view, mayChange, queue: null, listing: null, notice: "Loading …", count: COUNTS[0], requests: 0 });
    // The node lists only the most urgent queues, and this one may drop out while it is open.
    if (before?.queue && this.isFor(before.queue)) this.remembered = before.queue;
  }

  isFor(queue) {
    return ["name", "kind", "db"].every((part) => queue[part] === this.view[part]);
  }

  close() {
    this.closed = true;
  }

  // This runs each second with the node's table, and with a note if that table is old.
  follow(queues, age) {
    const isNew = !this.queue;
    const known = this.queue ?? this.remembered;
    const row = queues?.rows.find((each) => this.isFor(each));
    this.queue = row ?? (known ? { ...this.view, place: known.place } : null);
    this.age = age;
    if (!this.queue) this.notice = "This node does not list such a queue now.";
    else if (isNew) this.load();
    this.draw();
  }

  get request() {
    return { db: this.view.db, place: this.queue.place, stage: this.view.stage };
  }

  async load() {
    const request = (this.requests += 1);
    this.notice = "Loading …";
    const result = await post("/api/jobs", { ...this.request, count: this.count, dead_holders: this.queue.dead_holders })
      .then((listing) => ({ listing, loadedAt: Date.now() / 1000 }), (error) => ({ listing: null, notice: `${sentence(error.message)}.` }));
    if (request !== this.requests || this.closed) return;
    Object.assign(this, result).draw();
  }

  inspect(job) {
    openDialog({
      title: job.task || "Job", wide: true, body: [
        facts([["Queue", this.view.name], ["Id", job.id], ["Arguments", job.arguments], ["Age", ageOf(job)], ["Due", dueOf(job)], ["Note", job.note], ["Error", job.error]]),
        job.traceback ? make("pre", { class: "viewer", tabindex: 0 }, job.traceback) : null,
      ],
    });
  }

  remove(job) {
    const { request } = this;
    const isStream = this.queue.next_end === "stream";
    openDialog({
      title: `Remove this ${this.view.stage} job?`, action: "Remove", danger: true, body: [
        facts([["Queue", `${this.view.name} (${this.view.kind}, db${this.view.db})`], ["Task", job.task], ["Id", job.id], ["Arguments", preview(job.arguments)]]),
        make("p", { class: "soft" }, `The job and its data are deleted${isStream ? " from the stream, for all consumer groups" : ""}. This cannot be undone.`),
      ],
      submit: async () => {
        await change("/api/jobs/remove", { ...request, handle: job.handle }).finally(() => this.load());
        toast("Job removed");
      },
    });
  }

  table() {
    const { jobs = [], is_complete: isComplete } = this.listing ?? {};
    const removal = (job) => (job.handle ? iconButton("trash", "Remove job", () => this.remove(job), { class: "icon risky" })
      : iconButton("trash", "A worker holds this job, and would run it even after a removal", null, { disabled: true }));
    const rows = jobs.map((job) => [
      [make("b", {}, job.task), make("small", {}, job.id)],
      [make("code", {}, preview(job.arguments)), job.error ? make("span", { class: "reason" }, preview(job.error)) : null, job.note ? make("small", {}, job.note) : null],
      [ageOf(job) || "–", job.due_in_s !== null && make("small", {}, `due ${dueOf(job)}`)],
      make("span", { class: "actions" }, iconButton("expand", "View job", () => this.inspect(job)), this.mayChange && removal(job)),
    ]);
    const empty = this.listing ? `No ${this.view.stage} jobs${isComplete ? "" : " were found"}` : this.notice;
    return fill(make("table", { id: "job-list" }), [["Task", "task"], ["Arguments", "call"], ["Age", "number"], ["", "buttons"]], rows, empty);
  }

  foot() {
    const { jobs, has_more: hasMore, is_complete: isComplete } = this.listing;
    const next = COUNTS.find((each) => each > this.count);
    const order = this.view.stage === "failed" ? "The newest" : "The first";
    return make("div", { class: "foot" },
      make("span", {}, `${hasMore ? `${order} ` : ""}${counted(jobs.length, "job")} at ${clock(this.loadedAt)}`,
        !isComplete && make("span", { class: "reason" }, " · the search has stopped at its limit, so jobs may be missing")),
      hasMore && next ? make("button", { class: "more", onclick: () => Object.assign(this, { count: next }).load() }, "Show more") : null);
  }

  draw() {
    const stages = STAGES.map((stage) => [stage, [sentence(stage), typeof this.queue?.[stage] === "number" && make("small", {}, count(this.queue[stage]))]]);
    const [head, body] = byId("queue-jobs").children;
    update(head,
      make("h2", {}, iconButton("previous", "Back to the queues", () => go("/queues")), make("b", {}, this.view.name), stateOf(this.queue ?? this.view), this.age),
      make("div", { class: "tools" },
        make("div", { class: "segments", role: "group" }, segments(stages, this.view.stage, (stage) => go(jobsAddress(this.view, stage)))),
        iconButton("refresh", "Reload", () => this.load(), { disabled: !this.queue })));
    const content = this.listing ?? this.notice;
    if (content !== this.drawnContent) update(body, this.table(), this.listing && this.foot());
    this.drawnContent = content;
  }
}
