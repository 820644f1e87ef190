# Users of Redmine, who work on one tree of issues.
Setting.notified_events = []
admin = User.current = User.find_by_login("admin")
project = Project.create!(name: "Orchard", identifier: "orchard")
harvest = Issue.create!(subject: "Harvest", project: project, tracker: Tracker.first, author: admin)

threads = (1..3).map do |user|
  Thread.new do
    User.current = admin
    (1..3).each do |round|
      task = Issue.create!(subject: "Pick row #{user}.#{round}", parent_issue_id: harvest.id,
                           project_id: project.id, tracker: Tracker.first, author_id: admin.id)
      TimeEntry.create!(issue: task, user: admin, author: admin, hours: 2, spent_on: Date.today,
                        activity: TimeEntryActivity.first)
    end
  end
end
threads.each(&:join)
raise "the hours differ" unless harvest.reload.total_spent_hours == 18

browser = ActionDispatch::Integration::Session.new(Rails.application)
["/issues?set_filter=1&group_by=tracker&t[]=spent_hours", "/issues/#{harvest.id}", "/issues/gantt", "/activity",
 "/time_entries", "/time_entries/report?criteria[]=issue", "/search?q=pick"].each do |path|
  raise "#{path}: #{browser.status}" unless browser.get(path) == 200
  raise "#{path} lacks an issue" unless path.include?("gantt") || browser.response.body.include?("row 3.3")
end
