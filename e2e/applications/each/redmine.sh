# Redmine: three threads add subtasks to one issue, which locks its tree; then its pages.
source "$(dirname "$0")/../lib.sh"
unpack 'redmine=5.0*'
mapfile -t gems < <(apt-cache depends redmine | sed -nE 's/^ +Depends: (ruby.*)/\1/p')
needs ruby-pg "${gems[@]}"
cp --archive "$app/usr/share/redmine/." .
# These lead to the places of an installed package.
rm Gemfile.lock config/database.yml instances
mkdir -p instances/default/config
echo "production: {adapter: postgresql, url: 'postgres://$address'}" >config/database.yml
cp config/database.yml instances/default/config
echo 'gem "pg"' >Gemfile.local
export RAILS_ENV=production REDMINE_LANG=en SECRET_KEY_BASE=secret
bundle install --local --quiet
bundle exec rake db:migrate
bundle exec rake redmine:load_default_data
bundle exec ruby -r ./config/environment "$files/redmine_clients.rb"
expect 'SELECT count(*), count(DISTINCT lft), max(rgt) FROM issues' '10|10|20'
